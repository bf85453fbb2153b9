// A long table that draws only the rows on the screen. The page itself scrolls, not a box in it.
import { html, useLayoutEffect, useMemo, useRef, useState } from '../html.js';

const STEP = 8; // rows that are drawn together, so that most movements draw nothing

function rangeOf(element, height, count) {
    const top = -element.getBoundingClientRect().top;
    const first = Math.floor(top / height / STEP) - 1;
    const last = Math.ceil((top + innerHeight) / height / STEP) + 1; // more than the screen has: the next Tab finds its row
    return [Math.max(0, first * STEP), Math.max(0, Math.min(count, last * STEP))];
}

// Arrow keys go from row to row, as in a list.
function step(event) {
    const row = event.target.closest('[data-row]');
    const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[event.key];
    if (!next) return;
    event.preventDefault();
    next.querySelector('a')?.focus();
}

// A row that was drawn before, and whose item is the same, needs no comparison.
function useDrawn(draw, about) {
    const rows = useRef();
    useMemo(() => (rows.current = new Map()), about);
    return (item, key, index, height) => {
        const old = rows.current.get(key);
        if (old && old.item === item && old.index === index && old.height === height) return old.row;
        if (rows.current.size > 1000) rows.current.clear();
        const row = draw(item, key, index, height);
        rows.current.set(key, { item, index, height, row });
        return row;
    };
}

// `columns`: [{name, class, sorted}]; `draw(item)` returns the cells of a row; `label` names the table. `about` is what
// `draw` uses besides the item.
export function Rows({ items, keyOf, columns, draw, label, kind = '', about = [] }) {
    const body = useRef();
    const [[from, to, height], setRange] = useState([0, 0, 0]);
    useLayoutEffect(() => {
        let row = 0;
        const scrolled = () => {
            const [first, last] = rangeOf(body.current, row, items.length);
            setRange((old) => (old[0] === first && old[1] === last && old[2] === row ? old : [first, last, row]));
        };
        const resized = () => {
            row = parseFloat(getComputedStyle(body.current).getPropertyValue('--row'));
            scrolled();
        };
        resized();
        addEventListener('scroll', scrolled, { passive: true });
        addEventListener('resize', resized);
        const moved = new ResizeObserver(resized); // what is above the table may have grown
        moved.observe(document.body);
        return () => {
            removeEventListener('scroll', scrolled);
            removeEventListener('resize', resized);
            moved.disconnect();
        };
    }, [items.length]);
    const drawn = useDrawn(
        (item, key, index) => html`<div key=${key} data-row role="row" aria-rowindex=${index + 2} class="row" style=${{ transform: `translateY(${index * height}px)` }}>
            ${draw(item).map((cell, c) => html`<span role="cell" class=${columns[c].class || ''}>${cell}</span>`)}
        </div>`,
        about,
    );
    return html`<div class="rows ${kind}" role="table" aria-label=${label} aria-rowcount=${items.length + 1}>
        <div role="rowgroup" class="rows-head">
            <div role="row" aria-rowindex="1" class="row">
                ${columns.map((column) => html`<span role="columnheader" aria-sort=${column.sorted} class=${column.class || ''}>${column.name}</span>`)}
            </div>
        </div>
        <div role="rowgroup" class="rows-body" ref=${body} style=${{ height: `${items.length * height}px` }} onKeyDown=${step}>
            ${items.slice(from, to).map((item, i) => drawn(item, keyOf(item), from + i, height))}
        </div>
    </div>`;
}
