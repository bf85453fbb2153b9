// Small parts that all views share.
import { html, useEffect, useLayoutEffect, useId, useRef, useState } from '../html.js';
import { Topic, useTopic } from '../topic.js';

// ---- what has happened to a request ----

const notices = new Topic([]); // {id, text, bad}
let last_notice = 0;

export function notify(text, bad = false) {
    const id = ++last_notice;
    notices.set([...notices.value.slice(-2), { id, text, bad }]);
    if (!bad) setTimeout(() => dismiss(id), 6000); // an error stays until the user closes it
}

function dismiss(id) {
    notices.set(notices.value.filter((notice) => notice.id !== id));
}

export function Notices() {
    const list = useTopic(notices);
    return html`<div class="notices" role="status" aria-live="polite">
        ${list.map(
            ({ id, text, bad }) => html`<div key=${id} class="notice ${bad ? 'bad' : ''}">
                <p>${text}</p>
                <button class="quiet icon" aria-label="Dismiss" onClick=${() => dismiss(id)}><${Icon} name="close" /></button>
            </div>`,
        )}
    </div>`;
}

// ---- icons ----

const ICONS = {
    close: 'M4 4l8 8M12 4l-8 8',
    menu: 'M2.5 4.5h11M2.5 8h11M2.5 11.5h11',
    plus: 'M8 3v10M3 8h10',
    alert: 'M8 2.2L14.5 13.5h-13zM8 6.5v3M8 11.4v.4',
    check: 'M3 8.5l3.2 3.2L13 4.8',
    search: 'M7 12A5 5 0 107 2a5 5 0 000 10zM10.7 10.7L14 14',
    wait: 'M8 14A6 6 0 108 2a6 6 0 000 12zM8 4.8V8l2.2 1.6',
};

export function Icon({ name }) {
    return html`<svg class="icon-${name}" viewBox="0 0 16 16" width="16" height="16" aria-hidden="true">
        <path d=${ICONS[name]} />
    </svg>`;
}

// ---- states ----

const TONES = {
    running: 'ok',
    alive: 'ok',
    leader: 'ok',
    voter: 'ok',
    done: 'ok',
    'in progress': 'busy',
    starting: 'busy',
    pending: 'warn',
    paused: 'warn',
    drained: 'warn',
    unmanaged: 'warn',
    degraded: 'warn',
    silent: 'bad',
    unknown: 'bad',
    draining: 'busy',
    unreported: 'warn',
    failed: 'bad',
    hung: 'bad',
    lost: 'bad',
    dead: 'bad',
    'lease-lost': 'bad',
};

const WORDS = { alive: 'up', dead: 'lost', 'lease-lost': 'lease lost' };

export const tone = (state) => TONES[state] || 'off';

export function State({ of }) {
    return html`<span class="state ${tone(of)}"><i aria-hidden="true"></i>${WORDS[of] || of || 'unknown'}</span>`;
}

// ---- loading, nothing, errors ----

export function Loading() {
    // Most answers come immediately, so the words appear only after a moment (by the style sheet).
    return html`<p class="loading" role="status">Loading…</p>`;
}

export function Empty({ title, children }) {
    return html`<div class="empty">
        <h2>${title}</h2>
        ${children && html`<p>${children}</p>`}
    </div>`;
}

export function Problem({ error, again }) {
    return html`<div class="problem" role="alert">
        <${Icon} name="alert" />
        <p>${error.message}</p>
        ${again && html`<button onClick=${again}>Try again</button>`}
    </div>`;
}

// ---- buttons that ask the server ----

// `run` returns a promise. Its error is shown with the server's sentence.
export function Action({ run, done, disabled, title, class: kind = '', children }) {
    const [busy, setBusy] = useState(false);
    const alive = useRef(true);
    useEffect(() => () => void (alive.current = false), []);
    const click = async () => {
        if (busy) return;
        setBusy(true);
        try {
            await run();
            if (done) notify(done);
        } catch (error) {
            notify(error.message, true);
        }
        if (alive.current) setBusy(false);
    };
    return html`<button type="button" class=${kind} title=${title} disabled=${disabled} aria-busy=${busy} onClick=${click}>
        ${children}
    </button>`;
}

// ---- fields ----

export function Field({ label, hint, error, children, class: kind = '' }) {
    const id = useId();
    const note = hint || error ? `${id}-note` : undefined;
    return html`<div class="field ${kind}">
        <label for=${id}>${label}</label>
        ${children({ id, 'aria-describedby': note, 'aria-invalid': error ? 'true' : undefined })}
        ${note && html`<p id=${note} class=${error ? 'error' : 'hint'}>${error || hint}</p>`}
    </div>`;
}

// ---- dialogs ----

// The browser keeps the focus inside, closes it with Escape, and returns the focus to where it was.
export function Dialog({ title, close, children }) {
    const dialog = useRef();
    const id = useId();
    useLayoutEffect(() => {
        const before = document.activeElement;
        dialog.current.showModal();
        dialog.current.querySelector('input:not([type=checkbox]), select')?.focus(); // not the button that closes it
        return () => before?.focus?.();
    }, []);
    return html`<dialog ref=${dialog} aria-labelledby=${id} onClose=${close}>
        <div class="dialog">
            <header>
                <h2 id=${id}>${title}</h2>
                <button type="button" class="quiet icon" aria-label="Close" onClick=${close}><${Icon} name="close" /></button>
            </header>
            ${children}
        </div>
    </dialog>`;
}

// ---- layout ----

export function Page({ title, state, note, actions, children }) {
    const heading = useRef();
    // Immediately: a later change of the focus could take it away from what a user has chosen meanwhile.
    useLayoutEffect(() => {
        document.title = `${title} – ferry`;
        heading.current.focus({ preventScroll: true }); // so that a screen reader starts with the new view
    }, [title]);
    return html`<header class="page-head">
            <div>
                <h1 ref=${heading} tabindex="-1">${title}</h1>
                ${state && html`<${State} of=${state} />`}
                ${note && html`<p class="muted">${note}</p>`}
            </div>
            ${actions && html`<div class="actions">${actions}</div>`}
        </header>
        ${children}`;
}

export function Card({ title, actions, class: kind = '', children }) {
    return html`<section class="card ${kind}">
        ${title &&
        html`<header>
            <h2>${title}</h2>
            ${actions}
        </header>`}
        ${children}
    </section>`;
}

// A short table. The first cell of a row names it. A column without a title has buttons.
export function Table({ label, columns, rows, none }) {
    if (!rows.length) return html`<p class="muted">${none}</p>`;
    return html`<table class="plain folding" aria-label=${label}>
        <thead><tr>${columns.map((title) => (title ? html`<th scope="col">${title}</th>` : html`<td></td>`))}</tr></thead>
        <tbody>${rows.map(([name, ...cells]) => html`<tr><th scope="row">${name}</th>${cells.map((cell) => html`<td>${cell}</td>`)}</tr>`)}</tbody>
    </table>`;
}

export function Facts({ of }) {
    return html`<dl class="facts">
        ${of
            .filter(([, value]) => value !== undefined && value !== '' && value !== null)
            .map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>`)}
    </dl>`;
}

// A bar that is nearly full is a warning, unless it is `calm`.
export function Bar({ value, max, label, calm }) {
    const share = max > 0 ? Math.min(value / max, 1) : 0;
    return html`<div class="bar ${share > 0.9 && !calm ? 'full' : ''}" role="meter" aria-label=${label} aria-valuemin="0"
        aria-valuemax=${max} aria-valuenow=${value}>
        <i style=${{ width: `${share * 100}%` }}></i>
    </div>`;
}
