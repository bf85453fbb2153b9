// Requests to ferryd. Errors have the server's own sentence (RFC 9457).
import { sentence } from './format.js';

// A browser may wait for minutes before it notices that a connection is dead. Most slow methods take a minute at most.
const DEADLINE_MS = 20_000;
const SLOW_MS = 90_000;
// A restore first reads the whole snapshot. A restart waits for its trial starts.
const DAY_MS = 86_400_000;

function deadlineOf(method, url) {
    if (method === 'GET') return DEADLINE_MS;
    return /\/(restart|restore)$/.test(url) ? DAY_MS : SLOW_MS;
}

class RequestError extends Error {
    constructor(message, status, code) {
        super(message);
        this.status = status; // 0: there was no answer
        this.code = code;
    }
}

let on_signed_out = () => {};

// Calls `listener` when the server no longer knows who we are.
export function onSignedOut(listener) {
    on_signed_out = listener;
}

function errorOf(response, body) {
    let problem = {};
    try {
        problem = JSON.parse(body);
    } catch {
        // A proxy may have answered with something else.
    }
    const text = problem.detail || problem.title || `The server returned ${response.status} ${response.statusText}.`;
    return new RequestError(sentence(text), response.status, problem.code || '');
}

export function path(...parts) {
    return '/v1/' + parts.map(encodeURIComponent).join('/');
}

// Leaves out what is undefined or "".
export function query(values) {
    const given = Object.entries(values).filter(([, value]) => value !== undefined && value !== '');
    return given.length ? '?' + new URLSearchParams(given) : '';
}

// Returns the answer's JSON.
export async function request(method, url, body, headers = {}) {
    let response;
    let text;
    try {
        response = await fetch(url, {
            method,
            signal: AbortSignal.timeout(deadlineOf(method, url)),
            headers: { Accept: 'application/json', ...(body && { 'Content-Type': 'application/json' }), ...headers },
            body: body && JSON.stringify(body),
            credentials: 'same-origin',
        });
        text = await response.text();
    } catch {
        throw new RequestError('The server isn’t responding. Check your connection and try again.', 0, 'unreachable');
    }
    if (response.status === 401 && !url.endsWith('/session')) on_signed_out();
    if (!response.ok) throw errorOf(response, text);
    return text ? JSON.parse(text) : {};
}

export const get = (url) => request('GET', url);

const LANES = 4; // the server lets only some requests of one client wait

// Calls `work` for each item, for a few at a time.
export async function inLanes(items, work) {
    const rest = items.values();
    await Promise.all(Array.from({ length: LANES }, async () => {
        for (const item of rest) await work(item);
    }));
}

// Lets the browser save a file. `parts` is what a Blob takes.
export function download(name, parts, type) {
    const url = URL.createObjectURL(new Blob(parts, { type }));
    Object.assign(document.createElement('a'), { href: url, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
