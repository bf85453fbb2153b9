// Dialogs that ask before a change, and show the command that does the same. A view describes one by an object:
//
//   title, text, verb   `danger`: the button is red
//   fields              [{key, label, hint, initial, placeholder, options, check, step, when}]. `options` are pairs of value and
//                       text. A boolean as `initial` makes a checkbox. `check(value)` returns what is wrong, and
//                       `when(values)` whether the field is shown. `step(value, up)` gives it buttons for less and more,
//                       and `lines` makes it higher
//   command(values)     the command line, or several in a list
//   run(values)         makes the change. It may return another such object, which is shown next
//   waits(values)       what a change that takes long is waiting for
//   done                the notice afterwards, or `done(values)`
//   secret              instead of `run`: a text to copy
import { html, useEffect, useState } from '../html.js';
import { parseSize, sizeText } from '../format.js';
import { useRoute } from '../router.js';
import { Topic, useTopic } from '../topic.js';
import { NAME } from './names.js';
import { Dialog, Field, Problem, notify } from './ui.js';

// ---- commands ----

// A terminal obeys control characters that are pasted, also between quotes.
const printable = (word) => word.replace(/[^\P{Cc}\n]/gu, ' ');
const quote = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${printable(word).replaceAll("'", "'\\''")}'`);

// Lists count as their words. What is false, undefined or "" is left out.
export const ferry = (...words) => ['ferry', ...words.flat(2).filter((word) => word || word === 0).map((word) => quote(String(word)))].join(' ');

function Copy({ text, label }) {
    const [copied, setCopied] = useState(null);
    const copy = async () => {
        try {
            await navigator.clipboard.writeText(text);
            setCopied({ text, words: 'Copied' });
        } catch {
            setCopied({ text, words: 'Clipboard access denied. Copy the text manually.' });
        }
    };
    return html`<div class="command">
        <p>
            <span class="hint">${label}</span>
            <span class="hint" role="status">${copied?.text === text && copied.words}</span>
            <button type="button" class="quiet" onClick=${copy}>Copy</button>
        </p>
        <pre tabindex="0"><code>${text}</code></pre>
    </div>`;
}

export const Command = ({ of, label = 'Equivalent command' }) => html`<${Copy} label=${label} text=${[of].flat().filter(Boolean).join('\n')} />`;

// ---- checks of fields ----

export const isName = (text) => !NAME.test(text) && 'Use up to 40 lowercase letters, digits, periods, hyphens or underscores.';
export const isNumber = (text) => !/^\d+$/.test(text) && 'Enter a whole number.';
const isCpus = (text) => (isNumber(text) || text < 1 || text > 64) && 'Enter a number from 1 to 64.';
const isSize = (text) => !(parseSize(text) >= 2 ** 20) && 'Enter a size such as 512M or 20G.';
export const isFilled = (text) => !text && 'This field is required.';
export const orEmpty = (check) => (text) => text !== '' && check(text);

// Fields that need no keyboard.
export const CPUS = { check: isCpus, step: (text, up) => String(Math.min(Math.max((Number(text) || 0) + (up ? 1 : -1), 1), 64)) };
export const SIZE = { check: isSize, step: (text, up) => sizeText(Math.max(Math.round(((parseSize(text) || 0) * (up ? 2 : 0.5)) / 2 ** 20), 1) * 2 ** 20) };

// ---- the dialog ----

const asked = new Topic(null); // {dialog, key}
let last_key = 0;

export const ask = (dialog) => asked.set(dialog ? { dialog, key: ++last_key } : null);

export function Input({ field: { label, hint, options, placeholder, step, lines }, value, error, set }) {
    if (typeof value === 'boolean')
        return html`<label class="check"><input type="checkbox" checked=${value} onChange=${(event) => set(event.target.checked)} /><span>${label}</span></label>`;
    const change = (event) => set(event.target.value);
    if (lines) return html`<${Field} label=${label} hint=${hint} error=${error}>${(field) => html`<textarea ...${field} rows=${lines} spellcheck="false" value=${value} onInput=${change}></textarea>`}<//>`;
    return html`<${Field} label=${label} hint=${hint} error=${error}>
        ${(field) =>
            options
                ? html`<select ...${field} value=${value} onChange=${change}>${options.map(([one, text]) => html`<option key=${one} value=${one}>${text}</option>`)}</select>`
                : html`<div class="row-of-buttons">
                      <input ...${field} autocomplete="off" spellcheck="false" placeholder=${placeholder} value=${value} onInput=${change} />
                      ${step && [['Decrease', false], ['Increase', true]].map(([text, up]) => html`<button key=${text} type="button" aria-describedby=${field.id} onClick=${() => set(step(value, up))}>${text}</button>`)}
                  </div>`}
    <//>`;
}

function Form({ dialog, replace }) {
    const all = (dialog.fields || []).filter(Boolean);
    const [typed, setTyped] = useState(Object.fromEntries(all.map(({ key, initial, options }) => [key, initial ?? options?.[0]?.[0] ?? ''])));
    const [errors, setErrors] = useState({});
    const [failure, setFailure] = useState(null);
    const [busy, setBusy] = useState(false);
    const values = Object.fromEntries(Object.entries(typed).map(([key, value]) => [key, value.trim?.() ?? value]));
    const fields = all.filter(({ when }) => !when || when(values));
    const submit = async (event) => {
        event.preventDefault();
        const found = Object.fromEntries(fields.map(({ key, check }) => [key, check?.(values[key])]));
        setErrors(found);
        if (busy || Object.values(found).some(Boolean)) return;
        setBusy(true);
        setFailure(null);
        try {
            const next = await dialog.run(values);
            if (dialog.done) notify(typeof dialog.done === 'function' ? dialog.done(values) : dialog.done);
            replace(next?.title && next);
        } catch (error) {
            // After the dialog was closed, the user must still hear of it.
            if (asked.value?.dialog !== dialog) notify(error.message, true);
            setFailure(error);
            setBusy(false);
        }
    };
    return html`<form novalidate onSubmit=${submit}>
        ${failure && html`<${Problem} error=${failure} />`}
        ${dialog.text && html`<p>${dialog.text}</p>`}
        ${fields.map((field) => html`<${Input} key=${field.key} field=${field} value=${typed[field.key]} error=${errors[field.key]} set=${(value) => setTyped({ ...typed, [field.key]: value })} />`)}
        <${Command} of=${dialog.command(values)} />
        <footer>
            <p class="hint" role="status">${busy && dialog.waits?.(values)}</p>
            <button type="button" autofocus onClick=${() => replace(null)}>Cancel</button>
            <button class=${dialog.danger ? 'danger' : 'main'} aria-busy=${busy}>${dialog.verb}</button>
        </footer>
    </form>`;
}

const Secret = ({ dialog, replace }) => html`<p>${dialog.text}</p>
    <${Copy} text=${dialog.secret} />
    <footer><button type="button" class="main" onClick=${() => replace(null)}>Done</button></footer>`;

// The frame has this once.
export function Asked() {
    const now = useTopic(asked);
    const view = useRoute().parts.join('/');
    useEffect(() => () => ask(null), [view]);
    if (!now) return null;
    const replace = (next) => (asked.value === now || next) && ask(next);
    return html`<${Dialog} key=${now.key} title=${now.dialog.title} close=${() => replace(null)}>
        <${now.dialog.secret ? Secret : Form} dialog=${now.dialog} replace=${replace} />
    <//>`;
}

// A button that opens what `dialog()` returns. `label` is its name for screen readers, if its text isn't enough.
export const Ask = ({ dialog, label, class: kind = '', children }) =>
    html`<button type="button" class=${kind} aria-label=${label} onClick=${() => ask(dialog())}>${children}</button>`;
