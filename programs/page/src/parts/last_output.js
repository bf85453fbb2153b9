// What a machine has printed, as plain text: also for those that have stopped, and for people who may not type.
import { html, useEffect, useLayoutEffect, useMemo, useRef } from '../html.js';
import { path, query } from '../http.js';
import { Empty, Loading, Problem } from './ui.js';
import { useAnswer } from './use.js';

const LINES = 1000;
const LONGEST = 4000; // characters of a line; a browser needs long to lay out more
const PERIOD_MS = 3000;
const NONE = ['wrong-state', 'not-found']; // errors of a machine that hasn't run

// Escape sequences (ECMA-48): strings for the terminal, which end in their line here, so that they can't hide what
// follows; commands such as colors; all others.
const STRINGS = /\x1b[\]PX^_][^\x07\x1b\n]*(\x07|\x1b\\)?/g;
const MOVEMENTS = /\x1b\[[\d;]*[Hf]/g; // boot menus start a new line in this way
const COMMANDS = /\x1b\[[0-?]*[ -/]*[@-~]?/g;
const OTHERS = /\x1b[ -/]*[0-~]?/g;
const CONTROLS = /[\x00-\x08\x0b-\x1f\x7f-\x9f]/g;

// Progress is often printed over itself, after a carriage return. The last text remains.
function visible(line) {
    let end = line.length;
    while (line[end - 1] === '\r')
        end--;
    const text = line.slice(line.lastIndexOf('\r', end - 1) + 1, end).replace(CONTROLS, '').trimEnd();
    return text.length > LONGEST ? `${text.slice(0, LONGEST)}… (${text.length - LONGEST} more characters)` : text;
}

export function plainText(output) {
    const text = output.replace(STRINGS, '').replace(MOVEMENTS, '\n').replace(COMMANDS, '').replace(OTHERS, '');
    return text.split('\n').map(visible).join('\n').replace(/\n{3,}/g, '\n\n').trim();
}

// `live`: it still prints.
export function LastOutput({ machine, live }) {
    const { answer, error, read } = useAnswer(path('machines', machine.uuid, 'log') + query({ tail: LINES }), [machine.state]);
    const text = useMemo(() => plainText(answer?.text || ''), [answer]);
    const box = useRef();
    const at_end = useRef(true);
    useEffect(() => {
        const timer = live && (answer || error) && setTimeout(read, PERIOD_MS);
        return () => clearTimeout(timer);
    }, [live, answer, error]);
    useLayoutEffect(() => {
        if (box.current && at_end.current) box.current.scrollTop = box.current.scrollHeight;
    }, [text]);
    const scrolled = ({ target }) => void (at_end.current = target.scrollHeight - target.scrollTop - target.clientHeight < 20);
    const none = NONE.includes(error?.code);
    if (error && !none && !text) return html`<${Problem} error=${error} again=${read} />`;
    if (!answer && !none) return html`<${Loading} />`;
    if (!text) return html`<${Empty} title="No output">The guest hasn’t written anything to its serial console yet.<//>`;
    return html`<section class="console">
        <header><p>${live ? 'Showing recent output. Console input requires the operator role.' : 'The machine isn’t running. Showing its most recent output.'}</p></header>
        <pre ref=${box} class="output" tabindex="0" role="region" aria-label="Console log" onScroll=${scrolled}>${text}</pre>
    </section>`;
}
