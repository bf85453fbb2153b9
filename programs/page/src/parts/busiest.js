// Which machines use most, and which ones wait. The search for what is slow starts here.
import { html } from '../html.js';
import { bytes, percent, rate } from '../format.js';
import { to, toMachine } from '../router.js';
import { fullName } from './names.js';
import { useMachineNumbers } from './numbers.js';
import { Card } from './ui.js';

const SHOWN = 3; // machines for each kind of use

const share = (value) => percent(value / 1000);

// `of` takes a machine's last sample. Less than `least` is as good as nothing.
export const USES = [
    { key: 'cpu', name: 'CPU usage', order: 'Sort by CPU usage', most: 'CPU usage', of: (now) => now.cpu, format: share, least: 10 },
    { key: 'waiting', name: 'CPU wait', order: 'Sort by CPU wait', most: 'CPU wait', of: (now) => now.cpu_steal, format: share, least: 10 },
    { key: 'memory', name: 'Memory usage', order: 'Sort by memory usage', of: (now) => now.memory_used, format: bytes },
    { key: 'disk', name: 'Disk', order: 'Sort by disk I/O', most: 'Disk I/O', of: (now) => now.disk, format: rate, least: 1024 },
    { key: 'network', name: 'Network', order: 'Sort by network traffic', most: 'Network traffic', of: (now) => now.net_received + now.net_sent, format: rate, least: 1024 },
];

export const valueOf = (use, now) => (now?.cpu === undefined ? -1 : use.of(now));

function Most({ use, items, numbers }) {
    const values = items.map((machine) => [machine, valueOf(use, numbers.get(machine.uuid))]);
    const first = values.filter(([, value]) => value >= use.least).sort(([, a], [, b]) => b - a).slice(0, SHOWN);
    return html`<${Card} title=${html`<a href=${`${to('machines')}?sort=${use.key}`}>${use.most}</a>`}>
        <ul aria-label=${use.most}>
            ${first.map(([machine, value]) => html`<li key=${machine.uuid}><a href=${toMachine(machine)}>${fullName(machine)}</a> ${use.format(value)}</li>`)}
            ${!first.length && html`<li class="muted">None</li>`}
        </ul>
    <//>`;
}

// `items` are the machines of the host `only`, or of all hosts.
export function Busiest({ items, only }) {
    const numbers = useMachineNumbers(({ name }) => !only || name === only);
    if (!items.some(({ state }) => state === 'running')) return null;
    return html`<h2>Busiest machines</h2>
        <div class="charts busiest"><div>${USES.filter(({ most }) => most).map((use) => html`<${Most} key=${use.key} use=${use} items=${items} numbers=${numbers} />`)}</div></div>`;
}
