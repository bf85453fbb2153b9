// Problems first, then what the hosts do.
import { html, useMemo } from '../html.js';
import { cluster, hosts, machines } from '../live.js';
import { count, many } from '../format.js';
import { to, toMachine } from '../router.js';
import { session } from '../session.js';
import { useTopic } from '../topic.js';
import { Busiest } from '../parts/busiest.js';
import { fullName, hostState } from '../parts/names.js';
import { HostGraphs, useCertificates } from '../parts/numbers.js';
import { Problems } from '../parts/problems.js';
import { Empty, Loading, Page, State, tone } from '../parts/ui.js';
import { Use } from './host.js';
import { MachineRows, newMachineButton } from './machines.js';

const SHOWN = 8; // machines on a host's network interface

// Those that need attention come first.
const ORDER = ['bad', 'warn', 'busy', 'ok', 'off'];
const byNeed = (a, b) => ORDER.indexOf(tone(a.state)) - ORDER.indexOf(tone(b.state));

function HostCard({ host, items }) {
    return html`<li class="card host">
        <header>
            <h3><a href=${to('hosts', host.name)}>${host.name}</a></h3>
            <${State} of=${hostState(host)} />
        </header>
        <${Use} host=${host} />
        ${items.length
            ? html`<ul class="chips">
                  ${items.slice(0, SHOWN).map(
                      (machine) => html`<li key=${machine.uuid}>
                          <a class=${`chip ${tone(machine.state)}`} href=${toMachine(machine)} title=${machine.state}><i aria-hidden="true"></i>${fullName(machine)}<span class="hidden">, ${machine.state}</span></a>
                      </li>`,
                  )}
                  ${items.length > SHOWN && html`<li><a class="chip more" href=${`${to('machines')}?q=${encodeURIComponent(host.name)}`}>${count(items.length - SHOWN)} more</a></li>`}
              </ul>`
            : html`<p class="muted none">No machines</p>`}
    </li>`;
}

function Hosts({ all, every }) {
    const placed = useMemo(() => {
        const by = new Map(all.map((host) => [host.name, []]));
        for (const machine of every) by.get(machine.host)?.push(machine);
        for (const list of by.values()) list.sort(byNeed);
        return by;
    }, [all, every]);
    return html`<ul class="hosts">
        ${all.map((host) => html`<${HostCard} key=${host.name} host=${host} items=${placed.get(host.name)} />`)}
    </ul>`;
}

function Sums({ state, every }) {
    const running = every.filter((machine) => machine.state === 'running').length;
    return html`<p class="sums muted">
        ${running < every.length ? `${count(running)} of ${many(every.length, 'machine')}` : many(running, 'machine')} running${state?.hosts > 0 && ` on ${many(state.hosts_alive, 'host')}`}
    </p>`;
}

export function Overview() {
    const state = useTopic(cluster);
    const all = useTopic(hosts);
    const every = useTopic(machines);
    const whole = !session.value.tenant;
    const up = (all || []).filter((host) => ['alive', 'drained'].includes(host.state)).map((host) => host.name);
    const certificates = useCertificates(up);
    if (!every && !state?.error) return html`<${Page} title="Overview"><${Loading} /><//>`;
    return html`<${Page} title="Overview" note=${every && html`<${Sums} state=${state} every=${every} />`} actions=${newMachineButton()}>
        <${Problems} state=${state} machines=${every || []} certificates=${certificates} />
        ${whole && up.length > 0 && html`<${HostGraphs} names=${up} incomplete=${up.length < all.length} />`}
        ${whole && every && html`<${Busiest} items=${every} />`}
        ${whole && all && html`<h2>Hosts</h2><${Hosts} all=${all} every=${every || []} />`}
        ${!whole && every && html`<h2>Machines</h2>${every.length ? html`<${MachineRows} items=${every} label="Machines" />` : html`<${Empty} title="No machines yet" />`}`}
    <//>`;
}
