// Numbers and times as people read them.

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

export function bytes(value) {
    if (!Number.isFinite(value)) return '–';
    let unit = 0;
    while (Math.abs(value) >= 1024 && unit < UNITS.length - 1) {
        value /= 1024;
        unit++;
    }
    const digits = unit === 0 || value >= 100 || Number.isInteger(value) ? 0 : 1;
    return `${value.toFixed(digits)} ${UNITS[unit]}`;
}

export const rate = (value) => `${bytes(value)}/s`;

export function percent(value, digits = 0) {
    return Number.isFinite(value) ? `${(value * 100).toFixed(digits)}%` : '–';
}

export function count(value) {
    return Number.isFinite(value) ? value.toLocaleString('en') : '–';
}

export function many(value, one, several = one + 's') {
    return `${count(value)} ${value === 1 ? one : several}`;
}

export function duration(ms) {
    if (!Number.isFinite(ms)) return '–';
    if (ms < 1) return `${Math.round(ms * 1000)} µs`;
    if (ms < 1000) return `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms`;
    const seconds = ms / 1000;
    if (seconds < 60) return `${seconds < 10 ? seconds.toFixed(1) : Math.round(seconds)} s`;
    const minutes = Math.round(seconds / 60);
    if (minutes < 60) return `${minutes} min`;
    if (minutes < 48 * 60) return `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
    return `${Math.round(minutes / 60 / 24)} days`;
}

const clock = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' });
const day = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' });

// `time` is a Date, a text in UTC, or milliseconds since 1970. Shown in the reader's own time zone.
export function time(value) {
    const date = new Date(value);
    if (!value || Number.isNaN(date.getTime())) return '–';
    const today = new Date().toDateString() === date.toDateString();
    return today ? clock.format(date) : `${day.format(date)}, ${clock.format(date)}`;
}

const year = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium' });

export const date = (seconds) => year.format(seconds * 1000);

// Sorts names as people do: node-2 comes before node-10.
export const byName = new Intl.Collator('en', { numeric: true }).compare;

// Reasons from the server are parts of sentences.
export const withStop = (text) => (/[.!?]$/.test(text) ? text : `${text}.`);
export const sentence = (text) => withStop(text[0].toUpperCase() + text.slice(1));

// "2G", "512M" or "2.5 GiB" as bytes; NaN if it is none of these.
export function parseSize(text) {
    const match = /^\s*(\d+(?:\.\d+)?)\s*([kmgt]?)(?:i?b)?\s*$/i.exec(text);
    if (!match) return NaN;
    const power = ['', 'k', 'm', 'g', 't'].indexOf(match[2].toLowerCase());
    return Math.round(Number(match[1]) * 1024 ** power);
}

// The exact size as a command takes it: "1536M".
export function sizeText(value) {
    if (!Number.isFinite(value)) return 'SIZE';
    const power = [4, 3, 2, 1].find((one) => value > 0 && value % 1024 ** one === 0);
    return power ? value / 1024 ** power + 'KMGT'[power - 1] : String(value);
}
