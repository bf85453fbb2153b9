// A value that views show, and that changes on its own.
import { useEffect, useState } from './html.js';

export class Topic {
    #listeners = new Set();

    constructor(value) {
        this.value = value;
    }

    set(value) {
        this.value = value;
        for (const listener of [...this.#listeners]) listener();
    }

    // Returns a function that ends it.
    subscribe(listener) {
        this.#listeners.add(listener);
        return () => this.#listeners.delete(listener);
    }
}

// Returns the topic's value. The component is drawn again when it changes.
export function useTopic(topic) {
    const [, draw] = useState(0);
    useEffect(() => {
        const listener = () => draw((n) => n + 1);
        listener(); // it may have changed since the component was drawn
        return topic.subscribe(listener);
    }, [topic]);
    return topic.value;
}
