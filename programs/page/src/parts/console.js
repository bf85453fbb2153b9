// The serial console of a machine. This file is loaded with the first console, because the terminal is half of the page.
import { Terminal } from '@xterm/xterm';
import { path } from '../http.js';
import { connection } from '../live.js';

const SCROLLBACK = 10000; // lines
const RETRY_MS = 1500;
const UNDRAWN = 1 << 20; // bytes that may wait for the terminal. A guest can print faster than it draws
const PASTE_PART = 512; // bytes; the guest reads a serial port slowly

// The terminal wants to fill <style> elements, which the content security policy forbids. The build gives it this
// element instead, whose rules are an adopted style sheet.
class AdoptedStyle extends HTMLElement {
    #sheet = new CSSStyleSheet();

    set textContent(rules) {
        this.#sheet.replaceSync(rules);
    }

    connectedCallback() {
        document.adoptedStyleSheets = [...document.adoptedStyleSheets, this.#sheet];
    }

    disconnectedCallback() {
        document.adoptedStyleSheets = document.adoptedStyleSheets.filter((sheet) => sheet !== this.#sheet);
    }
}
customElements.define('adopted-style', AdoptedStyle);

const THEME = {
    background: '#14171c',
    foreground: '#e4e7ec',
    cursor: '#e4e7ec',
    selectionBackground: '#3b4d6b',
    black: '#3a404b',
    brightBlack: '#8b95a5',
    red: '#f28b82',
    green: '#7fd1a0',
    yellow: '#e6c07b',
    blue: '#8ab4f8',
    magenta: '#d7aefb',
    cyan: '#78d9ec',
};

export class Console {
    #terminal;
    #socket;
    #timer;
    #unfollow;
    #tell;
    #name;
    #closed = false;
    #shown = false; // it has output
    #undrawn = 0; // bytes
    #skipped = false; // some output, because too much waited

    // `tell(state, reason)` reports "connecting", "open" and "closed".
    constructor(element, name, tell) {
        this.#name = name;
        this.#tell = tell;
        this.#terminal = new Terminal({
            cols: 80, // what a guest expects of a serial port
            rows: 24,
            convertEol: false,
            cursorBlink: !matchMedia('(prefers-reduced-motion: reduce)').matches,
            fontFamily: 'ui-monospace, "SF Mono", Menlo, Consolas, "DejaVu Sans Mono", monospace',
            fontSize: Math.max(11, Math.min(16, Math.floor(element.clientWidth / 80 / 0.61))),
            screenReaderMode: true,
            scrollback: SCROLLBACK,
            theme: THEME,
        });
        this.#terminal.open(element);
        this.#terminal.onData((text) => this.#send(text));
        this.#terminal.onBinary((text) => this.#send(text));
        // Tab belongs to the guest, so there is another way out.
        this.#terminal.attachCustomKeyEventHandler((event) => {
            if (!(event.ctrlKey && event.shiftKey && event.key === 'Escape')) return true;
            this.#terminal.blur();
            return false;
        });
        this.#connect();
        // A browser doesn't say that a socket has lost its server. The event stream notices it.
        this.#unfollow = connection.subscribe(() => {
            if (connection.value.state === 'lost') this.#lose();
        });
    }

    #lose() {
        const socket = this.#socket;
        socket.onopen = socket.onmessage = socket.onclose = null;
        socket.close();
        this.#retry();
    }

    #retry(reason) {
        if (this.#closed) return;
        this.#tell('closed', reason);
        clearTimeout(this.#timer);
        this.#timer = setTimeout(() => this.#connect(), RETRY_MS); // the machine may be on another host now
    }

    async #send(text) {
        const bytes = new TextEncoder().encode(text);
        for (let at = 0; at < bytes.length; at += PASTE_PART)
            if (this.#socket?.readyState === WebSocket.OPEN) this.#socket.send(bytes.subarray(at, at + PASTE_PART));
    }

    #write(text) {
        if (this.#undrawn > UNDRAWN) {
            this.#skipped = true;
            return;
        }
        this.#undrawn += text.length;
        this.#terminal.write(text, () => {
            this.#undrawn -= text.length;
            if (!this.#skipped || this.#undrawn) return;
            this.#skipped = false;
            this.#terminal.write('\r\n[Some output was dropped because the guest is printing too fast.]\r\n');
        });
    }

    #connect() {
        const address = path('machines', this.#name, 'console');
        const socket = new WebSocket(new URL(address, location.href.replace(/^http/, 'ws')));
        const decoder = new TextDecoder();
        socket.binaryType = 'arraybuffer';
        this.#socket = socket;
        this.#tell('connecting');
        // Each connection starts with the last output of the console.
        socket.onopen = () => {
            this.#tell('open');
            if (this.#shown) this.#terminal.reset();
            this.#shown = true;
        };
        socket.onmessage = ({ data }) => this.#write(decoder.decode(data, { stream: true }));
        socket.onclose = ({ reason }) => this.#retry(reason);
    }

    paste(text) {
        this.#terminal.paste(text);
        this.#terminal.focus();
    }

    focus() {
        this.#terminal.focus();
    }

    close() {
        this.#closed = true;
        this.#unfollow();
        clearTimeout(this.#timer);
        this.#socket?.close();
        this.#terminal.dispose();
    }
}
