// What machines have used in a month: hours and bytes, not prices.
import { html, useMemo } from '../html.js';
import { download, get, query } from '../http.js';
import { byName } from '../format.js';
import { setSearch, useRoute } from '../router.js';
import { session } from '../session.js';
import { fullName } from '../parts/names.js';
import { Rows } from '../parts/rows.js';
import { Empty, Loading, Page, Problem } from '../parts/ui.js';
import { useAsked } from '../parts/use.js';

const MONTHS = 13;
const SUMS = [
    { title: 'Running', unit: 'hours', key: 'machine_hours' },
    { title: 'vCPUs', unit: 'hours', key: 'vcpu_hours' },
    { title: 'Memory', unit: 'GiB-hours', key: 'memory_gib_hours' },
    { title: 'Disks', unit: 'GiB-hours', key: 'disk_gib_hours' },
];
const COLUMNS = [{ name: 'Machine' }, ...SUMS.map(({ title, unit }, i) => ({ name: `${title} (${unit})`, class: i ? 'number less' : 'number' }))];

// "2026-11", the latest first.
function lastMonths() {
    const now = new Date();
    return Array.from({ length: MONTHS }, (_, i) => new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - i, 1)).toISOString().slice(0, 7));
}

const monthName = (month) => new Date(`${month}-01T00:00:00Z`).toLocaleDateString('en-GB', { month: 'long', year: 'numeric', timeZone: 'UTC' });
const hours = (value) => value.toLocaleString('en', { minimumFractionDigits: 1, maximumFractionDigits: 1 });

async function readMonth(month) {
    const all = [];
    let page;
    do {
        page = await get('/v1/usage' + query({ month, after: page?.last }));
        all.push(...page.machines);
    } while (page.more);
    return { month, all: all.sort((a, b) => byName(fullName(a), fullName(b))) };
}

// The same as `ferry cluster usage --format csv`.
function downloadMonth(month, list) {
    const head = ['month', 'tenant', 'machine', 'uuid', ...SUMS.map(({ key }) => key)];
    const lines = list.map((one) => [month, one.tenant, one.name, one.uuid, ...SUMS.map(({ key }) => one[key].toFixed(4))]);
    download(`usage-${month}.csv`, [head, ...lines].map((line) => line.join(',') + '\n'), 'text/csv');
}

function Totals({ list }) {
    return html`<dl class="totals card">
        ${SUMS.map(({ title, unit, key }) => html`<div key=${key}><dt>${title}</dt><dd><strong>${hours(list.reduce((sum, one) => sum + one[key], 0))}</strong> ${unit}</dd></div>`)}
    </dl>`;
}

export function Usage() {
    const { search } = useRoute();
    const months = useMemo(lastMonths, []);
    const month = search.get('month') || months[0];
    const tenant = search.get('tenant') || '';
    const { answer, error, read } = useAsked(() => readMonth(month), [month]);
    const all = answer?.month === month ? answer.all : null;
    const tenants = useMemo(() => [...new Set((all || []).map((one) => one.tenant))].filter(Boolean).sort(), [all]);
    const list = useMemo(() => (all || []).filter((one) => !tenant || one.tenant === tenant), [all, tenant]);
    const change = (key) => (event) => setSearch({ ...Object.fromEntries(search), [key]: event.target.value });
    return html`<${Page} title="Usage">
        <div class="list-head">
            <div class="filter">
                <select aria-label="Month" value=${month} onChange=${change('month')}>
                    ${months.map((one) => html`<option value=${one}>${monthName(one)}</option>`)}
                </select>
                ${tenants.length > 0 &&
                !session.value.tenant &&
                html`<select aria-label="Tenant" value=${tenant} onChange=${change('tenant')}>
                    <option value="">All tenants</option>
                    ${tenants.map((one) => html`<option value=${one}>${one}</option>`)}
                </select>`}
            </div>
            ${list.length > 0 && html`<button type="button" onClick=${() => downloadMonth(month, list)}>Download CSV</button>`}
        </div>
        ${error && html`<${Problem} error=${error} again=${read} />`}
        ${!all && !error && html`<${Loading} />`}
        ${all && !list.length && html`<${Empty} title="No usage">No machines existed during this month.<//>`}
        ${list.length > 0 &&
        html`<${Totals} list=${list} />
            <${Rows} items=${list} label="Usage by machine" kind="usage" keyOf=${(one) => one.uuid} columns=${COLUMNS}
                draw=${(one) => [fullName(one), ...SUMS.map(({ key }) => hours(one[key]))]} />`}
    <//>`;
}
