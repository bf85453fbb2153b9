// Small live graphs. The legend has values as text, also for people who can't see the lines.
import uPlot from 'uplot';
import { html, useEffect, useId, useRef } from '../html.js';

const DAY = 86400; // seconds
const dark = matchMedia('(prefers-color-scheme: dark)');
const EDGE = 1 / 12; // of the width: a time beside the lowest number of the other axis would be hard to read
const clock = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit' });
const weekday = new Intl.DateTimeFormat('en-GB', { weekday: 'short' });

// Steps between the lines: minutes, hours and days, and powers of two, because all that has no maximum counts bytes.
const MINUTES = [60, 120, 300, 600, 2 * 3600, 3 * 3600, 6 * 3600, 12 * 3600];
const DAYS = [DAY, 2 * DAY, 3 * DAY];
const POWERS = Array.from({ length: 50 }, (_, i) => 2 ** i);

function colorOf(element, name) {
    return getComputedStyle(element).getPropertyValue(`--chart-${name}`).trim();
}

// Each series is drawn on the sum of those before it: the largest sum first, so that the others cover it.
function stack(values) {
    const sums = [];
    values.forEach((one, i) => sums.push(one.map((value, k) => (value === null ? null : value + (i ? sums[i - 1][k] : 0)))));
    return sums.reverse();
}

// The axis ends at `max`, or a little above the largest value, but never below `least`.
function rangeTo(max, least) {
    return (plot, low, high) => [0, max || Math.max(high * 1.15 || 0, least)];
}

function options(element, { series, stacked, format, max, least, seconds }) {
    const long = seconds >= DAY;
    const [incrs, label] = seconds > DAY ? [DAYS, weekday] : [MINUTES, clock];
    const until = (last) => (long ? Math.max(last, Date.now() / 1000) : last);
    const color = (name) => colorOf(element, name);
    const drawn = stacked ? [...series].reverse() : series;
    const axis = { stroke: color('text'), font: '11px system-ui, sans-serif', ticks: { show: false }, grid: { stroke: color('grid'), width: 1 } };
    return {
        width: element.clientWidth || 300,
        height: element.clientHeight,
        padding: [8, 18, 0, 0],
        cursor: { show: false },
        legend: { show: false },
        scales: { x: { time: true, range: (plot, first, last) => [until(last) - seconds, until(last)] }, y: { range: rangeTo(max, least || 1) } },
        axes: [
            { ...axis, grid: { show: false }, size: 22, space: 46, incrs, values: (plot, ticks) => ticks.map((tick) => (tick < plot.scales.x.min + EDGE * seconds ? '' : label.format(tick * 1000))) },
            { ...axis, size: 54, space: 30, incrs: POWERS, splits: max ? () => [0, max / 2, max] : undefined, values: (plot, ticks) => ticks.map((tick) => format(tick).replace('/s', '')) },
        ],
        series: [{}, ...drawn.map((one) => ({
            stroke: color(one.color),
            fill: stacked ? color(`${one.color}-fill`) : undefined,
            width: 1.5,
            points: long ? { size: 3, space: 8, fill: color(one.color) } : { show: false },
        }))],
    };
}

// `times` in seconds since 1970; `series`: [{name, color, values, value}] with as many values each, and one for the legend.
// It shows the last `seconds`.
export function Chart({ title, times, series, stacked, format, max, least, now, seconds }) {
    const box = useRef();
    const plot = useRef();
    const id = useId();
    const data = [times, ...(stacked ? stack(series.map((one) => one.values)) : series.map((one) => one.values))];
    const latest = useRef();
    latest.current = data;
    useEffect(() => {
        const make = () => {
            plot.current?.destroy();
            plot.current = new uPlot(options(box.current, { series, stacked, format, max, least, seconds }), latest.current, box.current);
        };
        make();
        const size = new ResizeObserver(() => box.current && plot.current.setSize({ width: box.current.clientWidth, height: box.current.clientHeight }));
        size.observe(box.current);
        dark.addEventListener('change', make);
        return () => {
            dark.removeEventListener('change', make);
            size.disconnect();
            plot.current.destroy();
            plot.current = null;
        };
    }, [max, series.length, seconds]);
    useEffect(() => plot.current?.setData(data), [times]);
    return html`<figure class="chart" aria-labelledby=${id}>
        <figcaption>
            <h2 id=${id}>${title}</h2>
            ${now && html`<strong>${now}</strong>`}
        </figcaption>
        <div class="plot" ref=${box} aria-hidden="true"></div>
        <ul class="legend">
            ${series.map(
                (one) => html`<li key=${one.name}><i class=${`color-${one.color}`} aria-hidden="true"></i>${one.name} <span>${format(Math.round(one.value ?? 0))}</span></li>`,
            )}
        </ul>
    </figure>`;
}
