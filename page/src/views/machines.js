import { html, useMemo } from '../html.js';
import { machines } from '../live.js';
import { bytes, count, many, time } from '../format.js';
import { setSearch, to, toMachine, useRoute } from '../router.js';
import { may } from '../session.js';
import { useTopic } from '../topic.js';
import { fullName } from '../parts/names.js';
import { ATTENTION, problemOf } from '../parts/problems.js';
import { Rows } from '../parts/rows.js';
import { Empty, Icon, Loading, Page, State } from '../parts/ui.js';

const COLUMNS = [
    { name: 'Name' },
    { name: 'State' },
    { name: 'Host' },
    { name: 'vCPUs', class: 'number less' },
    { name: 'Memory', class: 'number less' },
    { name: 'Note', class: 'note muted less' },
];

// Why it isn't as it should be.
export function noteOf({ state, waits, reason, since_ms }) {
    if (waits || state === 'running') return waits;
    return state === 'stopped' && reason && since_ms ? `${reason} at ${time(since_ms)}` : reason;
}

function machineRow(machine) {
    return [
        html`<a href=${toMachine(machine)} title=${fullName(machine)}>${fullName(machine)}</a>`,
        html`<${State} of=${machine.state} />`,
        machine.host || html`<span class="muted">–</span>`,
        machine.cpus,
        bytes(machine.memory),
        html`<span title=${noteOf(machine)}>${noteOf(machine)}</span>`,
    ];
}

export function MachineRows({ items, label }) {
    return html`<${Rows} items=${items} label=${label} kind="machines" keyOf=${(machine) => machine.uuid} columns=${COLUMNS} draw=${machineRow} />`;
}

export const newMachineButton = () =>
    may('operator') && html`<a class="button main" href=${to('new')}><${Icon} name="plus" />New machine</a>`;

function Filter({ all, search }) {
    const states = useMemo(() => {
        const counts = new Map();
        for (const { state } of all) counts.set(state, (counts.get(state) || 0) + 1);
        const sorted = [...counts].sort(([a], [b]) => (a < b ? -1 : 1)).map(([state, number]) => [state, state, number]);
        return [[ATTENTION, 'need attention', all.filter(problemOf).length], ...sorted];
    }, [all]);
    const change = (name) => (event) => setSearch({ ...Object.fromEntries(search), [name]: event.target.value });
    return html`<form class="filter" role="search" onSubmit=${(event) => event.preventDefault()}>
        <span class="with-icon">
            <${Icon} name="search" />
            <input type="search" aria-label="Search by name or host" placeholder="Name or host" value=${search.get('q') || ''} onInput=${change('q')} />
        </span>
        <select aria-label="State" value=${search.get('state') || ''} onChange=${change('state')}>
            <option value="">All states</option>
            ${states.map(([state, words, number]) => html`<option key=${state} value=${state}>${words} (${count(number)})</option>`)}
        </select>
    </form>`;
}

export function Machines() {
    const all = useTopic(machines);
    const { search } = useRoute();
    const text = (search.get('q') || '').toLowerCase();
    const state = search.get('state') || '';
    const found = useMemo(
        () =>
            (all || []).filter(
                (machine) =>
                    (!state || (state === ATTENTION ? problemOf(machine) : machine.state === state)) &&
                    (!text || fullName(machine).includes(text) || machine.host.toLowerCase().includes(text) || machine.uuid === text),
            ),
        [all, text, state],
    );
    let list = html`<${MachineRows} items=${found} label="Machines" />`;
    if (!all) list = html`<${Loading} />`;
    else if (!all.length)
        list = html`<${Empty} title="No machines yet">
            ${may('operator') ? html`<a href=${to('new')}>Create the first one</a> from an image.` : 'Machines appear here as soon as there are some.'}
        <//>`;
    else if (!found.length) list = html`<${Empty} title="No machine matches">Try another name, or all states.<//>`;
    return html`<${Page} title="Machines" actions=${newMachineButton()}>
        ${all?.length > 0 &&
        html`<div class="list-head">
            <${Filter} all=${all} search=${search} />
            <p class="muted" role="status">${found.length === all.length ? many(all.length, 'machine') : `${count(found.length)} of ${many(all.length, 'machine')}`}</p>
        </div>`}
        ${list}
    <//>`;
}
