// Capacity for a failure, and migrations that would help an overloaded host.
import { html, useState } from '../html.js';
import { get, path, request } from '../http.js';
import { refreshSoon } from '../live.js';
import { bytes, many, sentence } from '../format.js';
import { to } from '../router.js';
import { may } from '../session.js';
import { Ask, ferry } from './ask.js';
import { Card, Icon } from './ui.js';
import { useRepeated } from './use.js';

const SHOWN = 20; // hosts
const PLAN_MS = 15_000; // the load changes without events

function Loss({ loss: { host, unplaced, bound, stranded, is_needed: isNeeded } }) {
    const more = unplaced + bound - stranded.length;
    const outcome = isNeeded ? 'the cluster loses quorum and no machines can fail over' : `${many(unplaced + bound, 'machine')} can’t fail over`;
    return html`<li>
        <${Icon} name=${unplaced ? 'alert' : 'wait'} />
        <div>
            If <a href=${to('hosts', host)}>${host}</a> fails, ${outcome}.
            ${stranded.map(({ name, reason }) => html`<p key=${name} class="muted">${name}: ${reason}</p>`)}
            ${more > 0 && html`<p class="muted">and ${more} more</p>`}
        </div>
    </li>`;
}

export function SpareCapacity({ state: { room = [], settings } }) {
    const losses = room.filter((loss) => loss.unplaced || loss.bound || loss.is_needed).sort((a, b) => b.unplaced - a.unplaced);
    return html`<${Card} title="Failover capacity">
        ${losses.length > 0 && html`<ul class="reasons">${losses.slice(0, SHOWN).map((loss) => html`<${Loss} key=${loss.host} loss=${loss} />`)}</ul>`}
        ${losses.length > SHOWN && html`<p class="muted">The same applies to ${many(losses.length - SHOWN, 'more host')}.</p>`}
        ${losses.length < room.length && html`<p>If any ${losses.length ? 'other' : 'single'} host fails, all of its machines can fail over.</p>`}
        ${settings.keep_room && html`<p class="hint">This capacity is reserved and can’t be used to start more machines.</p>`}
    <//>`;
}

async function apply(body) {
    const { moves, refill_obstacle: obstacle } = await request('POST', path('cluster', 'balance'), body);
    refreshSoon();
    if (!moves.length) throw new Error(sentence(obstacle || 'there are no machines left to migrate'));
}

const balance = () => ({
    title: 'Apply the balancing plan?',
    text: 'The plan will be recalculated from the current load, and the machines will be live-migrated.',
    verb: 'Migrate',
    done: 'Migrations started.',
    command: () => ferry('cluster', 'balance', '--apply'),
    run: () => apply({}),
});

export const refill = (host) => ({
    title: `Refill ${host.name}?`,
    text: 'Machines will be live-migrated here from the fullest hosts until usage is roughly even.',
    verb: 'Refill',
    done: 'Migrations started.',
    command: () => ferry('cluster', 'balance', '--refill', host.name, '--apply'),
    run: () => apply({ refill: host.name }),
});

const MODES = {
    off: 'Load monitoring is disabled.',
    propose: 'Load balancing suggests migrations, but waits for you to apply them.',
    auto: 'Machines are migrated off overloaded hosts automatically.',
};

export function Balance() {
    const [plan, setPlan] = useState(null);
    useRepeated(async () => setPlan(await get(path('cluster', 'balance'))), PLAN_MS);
    if (!plan) return null;
    const { mode, moves, overloaded } = plan;
    const stuck = overloaded.filter(({ obstacle }) => obstacle);
    return html`<${Card} title="Load balancing" actions=${moves.length > 0 && may('operator') && html`<${Ask} dialog=${balance}>Apply plan<//>`}>
        ${overloaded.length > 0
            ? html`<ul class="reasons">
                  ${moves.map(
                      (move) => html`<li key=${move.uuid}><div>
                          Migrate ${move.name} from ${move.from} to ${move.to}.
                          <p class="muted">${sentence(move.reason)}${move.disk_bytes > 0 && ` Up to ${bytes(move.disk_bytes)} of local disk data will be copied.`}</p>
                      </div></li>`,
                  )}
                  ${stuck.map(({ host, symptom, obstacle }) => html`<li key=${host}><div>${sentence(symptom)}<p class="muted">Cannot rebalance: ${obstacle}.</p></div></li>`)}
              </ul>`
            : mode !== 'off' && html`<p>No CPU or memory contention detected.</p>`}
        <p class="hint">${MODES[mode]}</p>
    <//>`;
}
