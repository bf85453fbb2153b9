// Who has changed what, from where, and with which result.
import { html, useMemo } from '../html.js';
import { get, query } from '../http.js';
import { byName, time } from '../format.js';
import { setSearch, to, useRoute } from '../router.js';
import { methodText } from '../parts/method_text.js';
import { Rows } from '../parts/rows.js';
import { Empty, Icon, Loading, Page, Problem } from '../parts/ui.js';
import { useAsked } from '../parts/use.js';

const DAY = 24 * 3600 * 1000;
const PERIODS = [['1', 'Last 24 hours'], ['7', 'Last 7 days'], ['30', 'Last 30 days'], ['all', 'All retained entries']];
const COLUMNS = [{ name: 'Time' }, { name: 'User' }, { name: 'Action' }, { name: 'Result' }];

// The server starts with the oldest change.
async function readPeriod(days) {
    const all = [];
    let page;
    do {
        page = await get('/v1/audit' + query({ since_ms: days === 'all' ? undefined : Date.now() - days * DAY, after: page?.last }));
        all.push(...page.entries);
    } while (page.more);
    return { days, all: all.reverse() };
}

export const toDeletions = (name) => to('audit') + query({ method: 'vm.delete', days: 'all', q: name });

const whatOf = (entry) => `${methodText(entry.method)} ${entry.target} (${entry.method})`;
const whoOf = (entry) => [entry.who, entry.origin && `from ${entry.origin}`, entry.tenant && `(${entry.tenant})`].filter(Boolean).join(' ');
const resultOf = (entry) => (entry.reason ? `${entry.result}: ${entry.reason}` : entry.result);

function draw(entry) {
    const result = resultOf(entry);
    return [
        html`<time datetime=${new Date(entry.time_ms).toISOString()}>${time(entry.time_ms)}</time>`,
        html`<span title=${`${whoOf(entry)}, via ${entry.host}`}>${entry.who}</span>`,
        html`<span title=${whatOf(entry)}>${methodText(entry.method)} <strong>${entry.target}</strong></span>`,
        html`<span class=${`what ${['failed', 'refused'].includes(entry.result) ? 'bad' : ''}`} title=${result}>${result}</span>`,
    ];
}

export function Audit() {
    const { search } = useRoute();
    const days = PERIODS.some(([value]) => value === search.get('days')) ? search.get('days') : '7';
    const text = search.get('q') || '';
    const method = search.get('method') || '';
    const { answer, error, read } = useAsked(() => readPeriod(days), [days]);
    const all = answer?.days === days ? answer.all : null;
    const found = useMemo(() => {
        const word = text.toLowerCase();
        return (all || []).filter((entry) => (!method || entry.method === method) && `${whoOf(entry)} ${whatOf(entry)} ${resultOf(entry)}`.toLowerCase().includes(word));
    }, [all, text, method]);
    const methods = useMemo(() => [...new Set([method, ...(all || []).map((entry) => entry.method)])].filter(Boolean).sort((a, b) => byName(methodText(a), methodText(b))), [all, method]);
    const change = (key) => (event) => setSearch({ ...Object.fromEntries(search), [key]: event.target.value });
    return html`<${Page} title="Audit log" note="Who changed what, and when.">
        <div class="list-head">
            <form class="filter" role="search" onSubmit=${(event) => event.preventDefault()}>
                <span class="with-icon">
                    <${Icon} name="search" />
                    <input type="search" aria-label="Filter" placeholder="User, machine or keyword" value=${text} onInput=${change('q')} />
                </span>
                <select aria-label="Action" value=${method} onChange=${change('method')}>
                    <option value="">All actions</option>
                    ${methods.map((one) => html`<option key=${one} value=${one}>${methodText(one)}</option>`)}
                </select>
                <select aria-label="Time range" value=${days} onChange=${change('days')}>
                    ${PERIODS.map(([value, name]) => html`<option key=${value} value=${value}>${name}</option>`)}
                </select>
            </form>
        </div>
        ${error && html`<${Problem} error=${error} again=${read} />`}
        ${!all && !error && html`<${Loading} />`}
        ${all && !found.length && html`<${Empty} title=${all.length ? 'No matching entries' : 'No entries'}>${all.length ? 'Try a different search or a longer time range.' : 'No changes were made in this period.'}<//>`}
        ${found.length > 0 && html`<${Rows} items=${found} label="Audit entries" kind="audit" keyOf=${(entry) => entry.id} columns=${COLUMNS} draw=${draw} />`}
    <//>`;
}
