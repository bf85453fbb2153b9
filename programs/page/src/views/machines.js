import { html, useMemo, useRef, useState } from '../html.js';
import { machines } from '../live.js';
import { bytes, count, many, time } from '../format.js';
import { setSearch, to, toMachine, useRoute } from '../router.js';
import { may, session } from '../session.js';
import { useTopic } from '../topic.js';
import { USES, valueOf } from '../parts/busiest.js';
import { SelectionActions } from '../parts/machine_actions.js';
import { useMachineNumbers } from '../parts/numbers.js';
import { fullName } from '../parts/names.js';
import { ATTENTION, problemOf, verdictText } from '../parts/problems.js';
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
export function noteOf(machine) {
    const { state, reason, since_ms } = machine;
    if (machine.verdict_reason || state === 'running') return verdictText(machine);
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

// ---- the list with live numbers ----

// The busiest machine comes first. While some are chosen, the rows stay where they are: a click must hit what was meant.
function useSorted(found, use, numbers, still) {
    const basis = useRef();
    if (!still || !basis.current) basis.current = numbers;
    const by = basis.current;
    return useMemo(() => (use ? [...found].sort((a, b) => valueOf(use, by.get(b.uuid)) - valueOf(use, by.get(a.uuid))) : found), [found, use, use && by]);
}

const Choice = ({ label, checked, set }) => html`<input type="checkbox" aria-label=${label} checked=${checked} onChange=${(event) => set(event.target.checked)} />`;

function LiveRows({ found, search, chosen, setChosen }) {
    const uses = session.value.tenant ? [] : USES; // the numbers are those of whole hosts
    const chooses = may('operator');
    const numbers = useMachineNumbers(() => uses.length > 0);
    const use = uses.find(({ key }) => key === search.get('sort'));
    const items = useSorted(found, use, numbers, chosen.size > 0);
    const sorter = (name, key) => html`<button type="button" class="sorter" onClick=${() => setSearch({ ...Object.fromEntries(search), sort: key })}>${name}</button>`;
    const choose = (list) => (on) => {
        const next = new Set(chosen);
        for (const { uuid } of list) next[on ? 'add' : 'delete'](uuid);
        setChosen(next);
    };
    const withChoice = (label, list, checked, text) => html`${chooses && html`<${Choice} label=${label} checked=${checked} set=${choose(list)} />`}${text}`;
    const columns = [
        { name: withChoice('Select all', found, found.every(({ uuid }) => chosen.has(uuid)), sorter('Name', '')), class: 'first', sorted: use ? undefined : 'ascending' },
        ...COLUMNS.slice(1, -1).map((column, i) => (i < 2 ? column : { ...column, class: 'number less wide' })),
        ...uses.map((one) => ({ name: sorter(one.name, one.key), class: `number of-${one.key} ${one === use ? 'by' : 'less'}`, sorted: one === use ? 'descending' : undefined })),
        COLUMNS.at(-1),
    ];
    const draw = (machine) => {
        const [name, ...cells] = machineRow(machine);
        const values = uses.map((one) => [one, valueOf(one, numbers.get(machine.uuid))]).map(([one, value]) => (value < 0 ? '–' : one.format(value)));
        return [withChoice(`Select ${fullName(machine)}`, [machine], chosen.has(machine.uuid), name), ...cells.slice(0, -1), ...values, cells.at(-1)];
    };
    return html`<${Rows} items=${items} label="Machines" kind=${uses.length ? 'machines live' : 'machines'} keyOf=${(machine) => machine.uuid} columns=${columns} draw=${draw} about=${[numbers, chosen, use]} />`;
}

// Machines that the filter hides aren't changed.
function Selection({ list, clear }) {
    if (!list.length) return null;
    return html`<div class="selection actions" role="group" aria-label="Selected machines">
        <strong>${count(list.length)} selected</strong>
        <${SelectionActions} list=${list} />
        <button type="button" class="quiet" onClick=${clear}>Clear selection</button>
    </div>`;
}

export const newMachineButton = () =>
    may('operator') && html`<a class="button main" href=${to('new')}><${Icon} name="plus" />New machine</a>`;

function Filter({ all, search }) {
    const states = useMemo(() => {
        const counts = new Map();
        for (const { state } of all) counts.set(state, (counts.get(state) || 0) + 1);
        const sorted = [...counts].sort(([a], [b]) => (a < b ? -1 : 1)).map(([state, number]) => [state, state, number]);
        return [[ATTENTION, 'needs attention', all.filter(problemOf).length], ...sorted];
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
        ${!session.value.tenant &&
        html`<select aria-label="Sort order" value=${search.get('sort') || ''} onChange=${change('sort')}>
            <option value="">Sort by name</option>
            ${USES.map(({ key, order }) => html`<option key=${key} value=${key}>${order}</option>`)}
        </select>`}
    </form>`;
}

export function Machines() {
    const all = useTopic(machines);
    const { search } = useRoute();
    const [chosen, setChosen] = useState(new Set());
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
    let list = html`<${LiveRows} found=${found} search=${search} chosen=${chosen} setChosen=${setChosen} />`;
    if (!all) list = html`<${Loading} />`;
    else if (!all.length)
        list = html`<${Empty} title="No machines yet">
            ${may('operator') ? html`<a href=${to('new')}>Create your first machine</a> from an image.` : 'Machines will appear here once they’re created.'}
        <//>`;
    else if (!found.length) list = html`<${Empty} title="No matching machines">Try a different search or clear the state filter.<//>`;
    return html`<${Page} title="Machines" actions=${newMachineButton()}>
        ${all?.length > 0 &&
        html`<div class="list-head">
            <${Filter} all=${all} search=${search} />
            <p class="muted" role="status">${found.length === all.length ? many(all.length, 'machine') : `${count(found.length)} of ${many(all.length, 'machine')}`}</p>
        </div>`}
        ${list}
        <${Selection} list=${chosen.size ? found.filter(({ uuid }) => chosen.has(uuid)) : []} clear=${() => setChosen(new Set())} />
    <//>`;
}
