// Answers of the server that a view needs besides what the whole page knows.
import { useCallback, useEffect, useRef, useState } from '../html.js';
import { get } from '../http.js';
import { connection } from '../live.js';
import { useTopic } from '../topic.js';

// Calls `ask`, which returns a promise, and again whenever something in `about` or `when` changes, or when a lost
// connection is back. `about` is what `ask` itself uses. The old answer stays until the new one is there.
export function useAsked(ask, about, when = []) {
    const [state, setState] = useState({ answer: null, error: null });
    const last = useRef(0);
    const { state: link } = useTopic(connection);
    const read = useCallback(async () => {
        const number = ++last.current;
        let next;
        try {
            next = { answer: await ask(), error: null };
        } catch (error) {
            next = { error };
        }
        if (number === last.current) setState((old) => ({ ...old, ...next }));
    }, about);
    useEffect(() => {
        read();
        return () => void last.current++;
    }, [...about, ...when]);
    useEffect(() => {
        if (link === 'live' && state.error) read();
    }, [link]);
    return { ...state, read };
}

// Reads `url`, or nothing if it is null.
export const useAnswer = (url, when) => useAsked(async () => url && get(url), [url], when);

// Calls `work` now and then again, each time after the last call has finished, while the page is visible.
export function useRepeated(work, ms, when = []) {
    useEffect(() => {
        let timer;
        let closed = false;
        const turn = async () => {
            if (!document.hidden) await work().catch(() => {});
            if (!closed) timer = setTimeout(turn, ms);
        };
        turn();
        return () => {
            closed = true;
            clearTimeout(timer);
        };
    }, when);
}
