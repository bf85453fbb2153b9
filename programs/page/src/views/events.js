import { html, useMemo } from '../html.js';
import { get, path, query } from '../http.js';
import { events as live, machines } from '../live.js';
import { time } from '../format.js';
import { setSearch, to, toMachine, useRoute } from '../router.js';
import { may } from '../session.js';
import { useTopic } from '../topic.js';
import { fullName } from '../parts/names.js';
import { Rows } from '../parts/rows.js';
import { Empty, Icon, Loading, Page, Problem } from '../parts/ui.js';
import { describe, toneOf } from '../parts/event_text.js';
import { useAsked } from '../parts/use.js';
import { toDeletions } from './audit.js';

const ABOUT = { name: 'Resource' };
const COLUMNS = [{ name: 'Time' }, ABOUT, { name: 'Event' }];

function about(event) {
    if (event.name) return html`<a href=${toMachine(event)} title=${fullName(event)}>${fullName(event)}</a>`;
    if (event.host && !event.uuid) return html`<a href=${to('hosts', event.host)}>${event.host}</a>`;
    return html`<span class="muted">${event.uuid ? event.uuid.slice(0, 8) : 'cluster'}</span>`;
}

const keyOf = (event) => `${event.revision} ${event.uuid || event.host || event.schedule} ${event.event}`;

// Hosts also change records in ways that no text tells. Then the same text would be there again.
function withoutRepetitions(events) {
    const last = new Map(); // by machine or host
    return events.filter((event) => {
        const about = event.uuid || event.host || event.schedule;
        const text = describe(event);
        return last.get(about) !== text && last.set(about, text);
    });
}

// The last events of a deleted machine have only its UUID. Earlier ones have its name.
function withNames(events) {
    const named = new Map(events.filter(({ name }) => name).map((event) => [event.uuid, event]));
    return events.map((event) => (event.name || !named.has(event.uuid) ? event : { ...event, name: named.get(event.uuid).name, tenant: named.get(event.uuid).tenant }));
}

const LARGE = 1000; // machines
const MINUTE = 60 * 1000;
const PERIODS = [[24 * 60 * MINUTE, '24 hours'], [60 * MINUTE, 'hour'], [10 * MINUTE, '10 minutes']];

// Reads the longest period that fits into one answer. Returns {events, period}.
async function readHistory(name) {
    const url = name ? path('machines', name, 'events') : path('events', 'past');
    let answer;
    let period;
    // In a large cluster the longer ones never fit, and take seconds.
    for (const [ms, words] of machines.value?.length > LARGE ? PERIODS.slice(-1) : PERIODS) {
        answer = await get(url + query({ since_ms: Date.now() - ms }));
        period = words;
        if (!answer.more) break;
    }
    return { events: answer.events, period };
}

// Those that the server still has, and those that have come since. Newest first.
function useEvents(name) {
    const now = useTopic(live);
    const { answer: past, error, read } = useAsked(() => readHistory(name), [name]);
    const all = useMemo(() => {
        const seen = new Set();
        const both = [...(past?.events || []), ...now.filter((event) => !name || event.uuid === name)]
            .filter((event) => !seen.has(keyOf(event)) && seen.add(keyOf(event)))
            .sort((a, b) => a.revision - b.revision);
        return withoutRepetitions(withNames(both)).reverse();
    }, [now, past, name]);
    return { all: past || now.length ? all : null, period: past?.period, error, read };
}

function EventRows({ items, single }) {
    const columns = single ? COLUMNS.filter((column) => column !== ABOUT) : COLUMNS;
    const draw = (event) => [
        html`<time datetime=${event.time}>${time(event.time)}</time>`,
        ...(single ? [] : [about(event)]),
        html`<span class=${`what ${toneOf(event)}`} title=${describe(event)}>${describe(event)}${event.event === 'gone' && may('admin') && html`. <a href=${toDeletions(event.name)}>View in audit log</a>`}</span>`,
    ];
    return html`<${Rows} items=${items} label="Events" kind=${single ? 'events single' : 'events'} keyOf=${keyOf} columns=${columns} draw=${draw} />`;
}

export function MachineEvents({ machine }) {
    const { all, error, read } = useEvents(machine.uuid);
    if (error && !all?.length) return html`<${Problem} error=${error} again=${read} />`;
    if (!all) return html`<${Loading} />`;
    if (!all.length) return html`<${Empty} title="No events">No events were recorded for this machine in the last 24 hours.<//>`;
    return html`<${EventRows} items=${all} single />`;
}

export function Events() {
    const { all, period, error, read } = useEvents('');
    const { search } = useRoute();
    const text = (search.get('q') || '').toLowerCase();
    const found = useMemo(
        () => (all || []).filter((event) => !text || `${fullName(event)} ${event.host} ${event.target} ${describe(event)}`.toLowerCase().includes(text)),
        [all, text],
    );
    let list = html`<${EventRows} items=${found} />`;
    if (!all) list = html`<${Loading} />`;
    else if (!found.length)
        list = html`<${Empty} title=${text ? 'No matching events' : 'No events'}>${text ? 'Try a different search.' : 'No events were recorded in the last 24 hours.'}<//>`;
    return html`<${Page} title="Events" note=${may('admin') && html`To find out who requested a change, see the <a href=${to('audit')}>audit log</a>.`}>
        <div class="list-head">
            <form class="filter" role="search" onSubmit=${(event) => event.preventDefault()}>
                <span class="with-icon">
                    <${Icon} name="search" />
                    <input type="search" aria-label="Filter" placeholder="Machine, host or keyword" value=${text}
                        onInput=${(event) => setSearch({ q: event.target.value })} />
                </span>
            </form>
            ${period && html`<p class="muted">Showing retained events from the last ${period}</p>`}
        </div>
        ${error && html`<${Problem} error=${error} again=${read} />`}
        ${(all || !error) && list}
    <//>`;
}
