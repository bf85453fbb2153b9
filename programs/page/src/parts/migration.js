// A migration as it happens: its steps, how much is left, and the downtime that it costs.
import { html, useEffect, useRef, useState } from '../html.js';
import { get, path, query, request } from '../http.js';
import { refreshSoon } from '../live.js';
import { bytes, duration, rate, sentence } from '../format.js';
import { mayHosts } from '../session.js';
import { Action, Card, Facts, Icon } from './ui.js';
import { useRepeated } from './use.js';

const POLL_MS = 700;

// By the stages of the record and the phases of the machine's own report.
const STEPS = [
    ['Reserve destination memory', ['requested', 'reserved']],
    ['Prepare destination', ['incoming', 'connecting', 'preparing']],
    ['Copy memory live', ['switching', 'rounds']],
    ['Pause and switch over', ['frozen', 'asking', 'committing']],
    ['Resume on destination', ['done', 'completed']],
];

const stepOf = (name) => STEPS.findIndex(([, names]) => names.includes(name));

function Steps({ now }) {
    return html`<ol class="steps">
        ${STEPS.map(([title], i) => {
            const state = i < now ? 'done' : i === now ? 'now' : '';
            return html`<li key=${i} class=${state} aria-current=${i === now ? 'step' : undefined}>
                <i aria-hidden="true">${i < now ? html`<${Icon} name="check" />` : i + 1}</i>${title}
            </li>`;
        })}
    </ol>`;
}

function Numbers({ status }) {
    return html`<${Facts}
        of=${[
            ['Round', status.round],
            ['Remaining', status.remaining_bytes !== undefined && bytes(status.remaining_bytes)],
            ['Transfer rate', status.bytes_per_second !== undefined && rate(status.bytes_per_second)],
            ['Dirty rate', status.dirty_bytes_per_second !== undefined && rate(status.dirty_bytes_per_second)],
            ['Expected downtime', status.expected_downtime_us !== undefined && duration(status.expected_downtime_us / 1000)],
        ]}
    />`;
}

const Results = ({ status }) => html`<${Facts}
    of=${[
        ['Rounds', status.round],
        ['Transferred', bytes(status.bytes)],
        ['Duration', duration(status.elapsed_ms)],
        ['Downtime', html`<strong>${duration(status.downtime_us / 1000)}</strong>`],
    ]}
/>`;

function isUnderWay(machine) {
    return Boolean(machine.migrate_to || (machine.migration && !['aborted', 'done', ''].includes(machine.migration.stage)));
}

const TRIES = 10; // until the process on the source has exited, and its host knows the downtime

async function readEnd(uuid, from) {
    for (let tries = 1; ; tries++) {
        try {
            return await get(path('machines', uuid, 'migration') + query({ from }));
        } catch (error) {
            if (error.code !== 'no-migration' || tries === TRIES) return null;
            await new Promise((done) => setTimeout(done, POLL_MS));
        }
    }
}

// Returns {status, from, to, moved} of the last migration that this page has seen the end of, or null.
function useEnd(machine, under_way) {
    const [end, setEnd] = useState(null);
    const source = useRef(machine.host);
    const target = useRef('');
    useEffect(() => {
        if (under_way) {
            target.current = machine.migration?.target || machine.migrate_to;
            setEnd(null);
            return;
        }
        const from = source.current;
        const moved = Boolean(from && machine.host && machine.host !== from);
        const to = moved ? machine.host : target.current;
        source.current = machine.host || from;
        target.current = '';
        // Small machines migrate faster than the page is told. A machine whose host was lost has another one, too.
        if (moved || to) readEnd(machine.uuid, moved ? from : '').then((status) => (status || !moved) && setEnd({ status: status || {}, to, moved }));
    }, [under_way, machine.host]);
    return [end, () => setEnd(null)];
}

export function Migration({ machine }) {
    const under_way = isUnderWay(machine);
    const [status, setStatus] = useState({});
    const [end, close] = useEnd(machine, under_way);
    useRepeated(async () => under_way && setStatus(await get(path('machines', machine.uuid, 'migration'))), POLL_MS, [under_way, machine.uuid]);
    if (!under_way && !end) return null;
    if (end && !end.moved)
        return html`<${Card} title=${`Migration to ${end.to} aborted`} class="migration" actions=${html`<button type="button" class="quiet" onClick=${close}>Close</button>`}>
            <p>${sentence(end.status.error || 'the migration was canceled')} The machine is still running on the source host.</p>
        <//>`;
    if (end)
        return html`<${Card} title=${`Migrated to ${end.to}`} class="migration" actions=${html`<button type="button" class="quiet" onClick=${close}>Close</button>`}>
            <${Steps} now=${STEPS.length} />
            <${Results} status=${end.status} />
        <//>`;
    const cancel = async () => {
        await request('POST', path('machines', machine.uuid, 'cancel-migration'), {});
        refreshSoon(machine.uuid);
    };
    const step = Math.max(stepOf(machine.migration?.stage || 'requested'), stepOf(status.phase));
    return html`<${Card}
        title=${`Migrating to ${machine.migration?.target || machine.migrate_to}`}
        class="migration"
        actions=${mayHosts() && html`<${Action} run=${cancel} done="Canceling the migration.">Cancel migration<//>`}
    >
        <${Steps} now=${step} />
        <${Numbers} status=${status} />
    <//>`;
}
