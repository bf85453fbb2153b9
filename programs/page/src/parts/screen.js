// The screen of a machine, by VNC. noVNC is loaded with the first screen.
import { html, useEffect, useState } from '../html.js';
import { path } from '../http.js';
import { Ask } from './ask.js';
import { type, typeAll } from './machine_actions.js';
import { Problem } from './ui.js';

const RETRY_MS = 1500;

// Connects again when the machine has migrated or restarted. Returns a function that ends it.
function keepConnected(RFB, element, uuid, setViewer) {
    const address = new URL(path('machines', uuid, 'screen'), location.href.replace(/^http/, 'ws')).href;
    let viewer;
    let timer;
    const retry = () => {
        viewer = null;
        setViewer(null);
        timer = setTimeout(connect, RETRY_MS);
    };
    const connect = () => {
        viewer = new RFB(element, address);
        Object.assign(viewer, { scaleViewport: true, resizeSession: true, showDotCursor: true, background: 'none' });
        viewer.addEventListener('connect', () => setViewer(viewer));
        viewer.addEventListener('disconnect', retry);
    };
    connect();
    return () => {
        clearTimeout(timer);
        viewer?.removeEventListener('disconnect', retry);
        viewer?.disconnect();
    };
}

// For spice-vdagent. noVNC sends one byte for each character, and the server recognizes UTF-8.
async function sendClipboard(viewer) {
    const bytes = new TextEncoder().encode(await navigator.clipboard.readText());
    viewer.clipboardPasteFrom(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
}

// For guests without that agent.
async function typeClipboard(machine) {
    const text = await navigator.clipboard.readText();
    await typeAll(machine, text.replaceAll('\r', '').replaceAll('{', '{{'));
}

export function Screen({ machine }) {
    const [element, setElement] = useState(null);
    const [viewer, setViewer] = useState(null);
    const [error, setError] = useState(null);
    useEffect(() => {
        if (!element) return;
        const started = import('@novnc/novnc').then((module) => keepConnected(module.default, element, machine.uuid, setViewer));
        started.catch(() => setError(new Error('Failed to load the screen viewer. Reload the page to try again.')));
        return () => started.then((end) => end(), () => {});
    }, [element, machine.uuid]);
    // A guest may be hostile, so only a click changes the clipboard.
    const [copied, setCopied] = useState('');
    useEffect(() => viewer?.addEventListener('clipboard', (event) => setCopied(event.detail.text)), [viewer]);
    // Tab belongs to the guest, so there is another way out.
    const leave = (event) => event.ctrlKey && event.shiftKey && event.key === 'Escape' && viewer?.blur();
    const act = (action) => () => {
        setError(null);
        viewer?.focus();
        action().catch(setError);
    };
    const switchFullScreen = () => (document.fullscreenElement ? document.exitFullscreen() : element.parentElement.requestFullscreen());
    return html`${error && html`<${Problem} error=${error} />`}
        <section class="console viewer" aria-label="Screen">
            <header>
                <p role="status"><span class="state ${viewer ? 'ok' : 'warn'}"><i aria-hidden="true"></i>${viewer ? 'Connected' : 'Connecting'}</span></p>
                <button type="button" class="quiet" disabled=${!viewer} onClick=${() => viewer.focus()}>Capture keyboard</button>
                <${Ask} class="quiet" dialog=${() => type(machine)}>Send keystrokes<//>
                <button type="button" class="quiet" disabled=${!viewer} onClick=${act(() => typeClipboard(machine))}>Paste as keystrokes</button>
                <button type="button" class="quiet" disabled=${!viewer} onClick=${act(() => sendClipboard(viewer))} title="Requires spice-vdagent in the guest">Send clipboard</button>
                ${copied && html`<button type="button" class="quiet" onClick=${act(async () => navigator.clipboard.writeText(copied))}>Copy guest clipboard</button>`}
                <button type="button" class="quiet" disabled=${!viewer} onClick=${() => viewer.sendCtrlAltDel()}>Ctrl+Alt+Del</button>
                ${document.fullscreenEnabled && html`<button type="button" class="quiet" onClick=${act(switchFullScreen)}>Full screen</button>`}
            </header>
            <div class="display" ref=${setElement} onKeyDownCapture=${leave}></div>
        </section>
        <p class="hint none">Click the screen to capture the keyboard, and press <kbd>Ctrl</kbd> <kbd>Shift</kbd> <kbd>Esc</kbd> to release it.</p>`;
}
