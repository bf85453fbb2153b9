import { html, useEffect, useRef, useState } from '../html.js';
import { wasSignedOut, signIn } from '../session.js';
import { Field } from '../parts/ui.js';

export function Login() {
    const [token, setToken] = useState('');
    const [error, setError] = useState('');
    const [busy, setBusy] = useState(false);
    const input = useRef();
    useEffect(() => {
        document.title = 'Sign in – ferry';
        input.current.focus();
    }, []);
    const submit = async (event) => {
        event.preventDefault();
        if (busy) return;
        setBusy(true);
        setError('');
        try {
            await signIn(token.trim());
        } catch (problem) {
            setError(problem.message);
            setBusy(false);
            input.current?.focus();
        }
    };
    return html`<main class="alone">
        <form class="card login" onSubmit=${submit}>
            <h1><img src="icon.svg" alt="" width="32" height="32" />Sign in to ferry</h1>
            ${wasSignedOut() && html`<p role="status">You’ve been signed out. Sign in again to continue.</p>`}
            <${Field} label="Token" error=${error}>
                ${(field) => html`<input ...${field} ref=${input} type="password" autocomplete="current-password" required
                    spellcheck="false" value=${token} onInput=${(event) => setToken(event.target.value)} />`}
            <//>
            <button class="main" aria-busy=${busy}>Sign in</button>
            <p class="hint">To create a token, run this on any cluster host:<br /><code>ferry cluster token create --role operator</code></p>
        </form>
    </main>`;
}
