// Room for a failure, and migrations that would help guests who suffer from their host's load.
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
    const outcome = isNeeded ? 'the store has no majority, and no machine starts elsewhere' : `${many(unplaced + bound, 'machine stays', 'machines stay')} down`;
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
    return html`<${Card} title="Room for a failure">
        ${losses.length > 0 && html`<ul class="reasons">${losses.slice(0, SHOWN).map((loss) => html`<${Loss} key=${loss.host} loss=${loss} />`)}</ul>`}
        ${losses.length > SHOWN && html`<p class="muted">The same holds for ${many(losses.length - SHOWN, 'more host')}.</p>`}
        ${losses.length < room.length && html`<p>If any ${losses.length ? 'other' : 'one'} host fails, all its machines find a place.</p>`}
        ${settings.keep_room && html`<p class="hint">New starts may not use up this room.</p>`}
    <//>`;
}

async function apply(body) {
    const { moves, refill_obstacle: obstacle } = await request('POST', path('cluster', 'balance'), body);
    refreshSoon();
    if (!moves.length) throw new Error(sentence(obstacle || 'no machine has to migrate any more'));
}

const balance = () => ({
    title: 'Carry out the plan?',
    text: 'The plan is made again with the present load. Machines migrate while they run.',
    verb: 'Migrate',
    done: 'The machines are migrating.',
    command: () => ferry('cluster', 'balance', '--apply'),
    run: () => apply({}),
});

export const refill = (host) => ({
    title: `Refill ${host.name}?`,
    text: 'Machines of the fullest hosts migrate here while they run, until this host is about as full.',
    verb: 'Refill',
    done: 'The machines are migrating.',
    command: () => ferry('cluster', 'balance', '--refill', host.name, '--apply'),
    run: () => apply({ refill: host.name }),
});

const MODES = {
    off: 'Hosts don’t measure their load.',
    propose: 'Machines only migrate for their load if you say so.',
    auto: 'The cluster migrates machines by itself if guests suffer.',
};

export function Balance() {
    const [plan, setPlan] = useState(null);
    useRepeated(async () => setPlan(await get(path('cluster', 'balance'))), PLAN_MS);
    if (!plan) return null;
    const { mode, moves, overloaded } = plan;
    const stuck = overloaded.filter(({ obstacle }) => obstacle);
    return html`<${Card} title="Balancing" actions=${moves.length > 0 && may('operator') && html`<${Ask} dialog=${balance}>Carry out<//>`}>
        ${overloaded.length > 0
            ? html`<ul class="reasons">
                  ${moves.map(
                      (move) => html`<li key=${move.uuid}><div>
                          ${move.name} should migrate from ${move.from} to ${move.to}.
                          <p class="muted">${sentence(move.reason)}${move.disk_bytes > 0 && ` That copies up to ${bytes(move.disk_bytes)} of local disks.`}</p>
                      </div></li>`,
                  )}
                  ${stuck.map(({ host, symptom, obstacle }) => html`<li key=${host}><div>${sentence(symptom)}<p class="muted">No machine moves: ${obstacle}.</p></div></li>`)}
              </ul>`
            : mode !== 'off' && html`<p>No guests wait for CPUs or memory.</p>`}
        <p class="hint">${MODES[mode]}</p>
    <//>`;
}
