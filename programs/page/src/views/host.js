// One host: how busy it is, its machines, and its drain.
import { html, useMemo } from '../html.js';
import { path, request } from '../http.js';
import { hosts, machines, refreshSoon } from '../live.js';
import { bytes, count, many, sentence } from '../format.js';
import { go, to, toMachine } from '../router.js';
import { may } from '../session.js';
import { useTopic } from '../topic.js';
import { Action, Bar, Card, Empty, Facts, Icon, Loading, Page } from '../parts/ui.js';
import { Ask, ferry } from '../parts/ask.js';
import { refill } from '../parts/balance.js';
import { Busiest } from '../parts/busiest.js';
import { limitOf } from '../parts/capacity.js';
import { Disks } from '../parts/disks.js';
import { stop, typedName } from '../parts/machine_actions.js';
import { fullName, hostState } from '../parts/names.js';
import { verdictText } from '../parts/problems.js';
import { useAnswer } from '../parts/use.js';
import { HostGraphs } from '../parts/numbers.js';
import { MachineRows } from './machines.js';

// A machine that fails again and again has nothing that could migrate.
function Obstacle({ machine }) {
    const link = html`<a href=${toMachine(machine)}>${fullName(machine)}</a>`;
    if (machine.waits) return html`<${Icon} name=${machine.stuck ? 'alert' : 'wait'} /><span>${link} ${machine.stuck ? 'is stuck:' : 'is waiting'} ${machine.waits}</span>`;
    return html`<${Icon} name="alert" />
        <span>${link} has failed and can’t be migrated. Stop it, and it will start on another host next time.
            ${may('operator') && html`<${Ask} class="link" dialog=${() => stop([machine])}>Stop ${fullName(machine)}<//>`}</span>`;
}

// Machines leave it one after the other. Those that can't say why.
function Drain({ host, items }) {
    const drained = host.state === 'drained';
    const { answer } = useAnswer(drained && items.length ? '/v1/operations?state=running' : null, [items]);
    if (!drained) return null;
    const operation = answer?.operations.find((one) => one.method === 'cluster.drain' && one.name === host.name);
    const left = items.length;
    const waiting = items.filter(({ waits, state, desired }) => waits || (state === 'failed' && desired === 'running'));
    return html`<${Card} title=${left ? 'Drain in progress' : 'Drain complete'} class="drain">
        <p role="status">
            ${left ? `${many(left, 'machine')} remaining.` : 'This host is empty and can be powered off. No machines will start on it until you undrain it.'}
        </p>
        ${left > 0 && operation?.percent !== undefined && html`<${Bar} value=${operation.percent} max=${100} label="Drain progress" calm />`}
        ${waiting.length > 0 &&
        html`<ul class="reasons">
            ${waiting.slice(0, 20).map((machine) => html`<li key=${machine.uuid}><${Obstacle} machine=${machine} /></li>`)}
            ${waiting.length > 20 && html`<li class="muted">and ${waiting.length - 20} more</li>`}
        </ul>`}
    <//>`;
}

async function changeHost(host, method, verb, body) {
    await request(method, path('hosts', host.name, ...(verb ? [verb] : [])), body);
    refreshSoon();
}

export const drain = (host) => ({
    title: `Drain ${host.name}?`,
    text: `This host has ${many(host.machines, 'machine')}. Draining live-migrates its machines to other hosts, and prevents machines from starting on it until you undrain it.`,
    verb: 'Drain',
    command: () => ferry('cluster', 'drain', host.name),
    run: () => changeHost(host, 'POST', 'drain', {}).then(() => go('hosts', host.name)), // which shows the progress
});

const remove = (host) => ({
    title: `Remove ${host.name} from the cluster?`,
    text: 'To add this host back later, you’ll need to join it as a new host.',
    verb: 'Remove',
    danger: true,
    command: () => ferry('cluster', 'remove', host.name),
    run: () => changeHost(host, 'DELETE').then(() => go()),
});

// Only a fence proves that the machines with a deadline have stopped.
function atStake(host, items) {
    if (host.state === 'unreported') return 'The restored cluster will stop waiting for this host, even though any machine could still be running on it.';
    const names = items.filter(({ ha, deadline = ha }) => !deadline || host.state !== 'dead').map(fullName);
    const list = names.length ? `. These may still be running on the host: ${names.join(', ')}` : '';
    return `This allows ${many(names.length, 'waiting machine')} to start elsewhere${list}.`;
}

const declareDead = (host, items) => ({
    title: `Declare ${host.name} dead?`,
    text: `Make sure that the host is powered off or permanently cut off from its disks. Otherwise, machines could run on two hosts at the same time and corrupt their disks. ${atStake(host, items)}`,
    verb: 'Declare dead',
    danger: true,
    done: `${host.name} declared dead.`,
    fields: [typedName(host.name)],
    command: () => ferry('cluster', 'declare-dead', host.name),
    run: () => changeHost(host, 'POST', 'declare-dead', { incarnation: host.incarnation }),
});

function HostActions({ host, items }) {
    if (!may('operator')) return null;
    return html`
        ${host.state === 'drained' && html`<${Action} class="main" run=${() => changeHost(host, 'POST', 'undrain', {})}>Undrain<//>`}
        ${host.state === 'alive' && !host.machines && html`<${Ask} dialog=${() => refill(host)}>Refill<//>`}
        ${host.state === 'alive' && html`<${Ask} dialog=${() => drain(host)}>Drain<//>`}
        ${['dead', 'silent', 'unreported'].includes(host.state) && html`<${Ask} class="danger" dialog=${() => declareDead(host, items)}>Declare dead<//>`}
        ${host.state === 'dead' && !host.machines && html`<${Ask} class="danger" dialog=${() => remove(host)}>Remove from cluster<//>`}
    `;
}

export const CpuBar = ({ host }) => html`<${Bar} value=${host.cpus_used} max=${limitOf(host, 'cpus')} label="vCPUs in use" />`;
export const MemoryBar = ({ host }) => html`<${Bar} value=${host.memory_used + host.memory_reserved} max=${limitOf(host, 'memory')} label="Memory in use" />`;

export function Use({ host }) {
    const cpus = limitOf(host, 'cpus');
    return html`<dl class="use">
        <div>
            <dt>vCPUs</dt>
            <dd>${count(host.cpus_used)} of ${count(cpus)}${cpus !== host.cpus && ` (${many(host.cpus, 'host CPU')})`}</dd>
            <dd><${CpuBar} host=${host} /></dd>
        </div>
        <div>
            <dt>Memory</dt>
            <dd>${bytes(host.memory_used + host.memory_reserved)} of ${bytes(limitOf(host, 'memory'))}</dd>
            <dd><${MemoryBar} host=${host} /></dd>
        </div>
    </dl>`;
}

function About({ host }) {
    return html`<${Facts}
        of=${[
            ['Store role', host.role || 'not a member'],
            ['Address', html`<code>${host.address}</code>`],
            ['Version', host.version],
            ['CPU level', host.cpu_level && `x86-64-v${host.cpu_level}`],
            ['Labels', host.labels?.join(', ')],
            ['Networks', host.nets?.map((net) => net.name || net).join(', ')],
            ['Pools', host.pools?.map((pool) => pool.name || pool).join(', ')],
        ]}
    />`;
}

export function Host({ name }) {
    const all = useTopic(hosts);
    const every = useTopic(machines);
    const host = (all || []).find((one) => one.name === name);
    const items = useMemo(() => (every || []).filter((machine) => machine.host === name), [every, name]);
    if (!all) return html`<${Page} title=${name}><${Loading} /><//>`;
    if (!host)
        return html`<${Page} title=${name}>
            <${Empty} title="Host not found"><a href=${to('hosts')}>View all hosts</a><//>
        <//>`;
    const up = ['alive', 'drained'].includes(host.state);
    return html`<${Page} title=${host.name} state=${hostState(host)} actions=${html`<${HostActions} host=${host} items=${items} />`}>
        ${host.verdict_reason && html`<div class="callout bad"><${Icon} name="alert" /><p>${sentence(`This host is ${verdictText(host)}`)}</p></div>`}
        <${Drain} host=${host} items=${items} />
        <div class="columns">
            <div>${up ? html`<${HostGraphs} names=${[host.name]} />` : html`<p class="hint">Graphs are unavailable while this host is down, because its metrics are stored locally.</p>`}</div>
            <div>
                <${Card} title="Allocation"><${Use} host=${host} /><//>
                <${Card} title="Details"><${About} host=${host} /><//>
            </div>
        </div>
        <${Busiest} items=${items} only=${name} />
        ${up && html`<${Disks} key=${name} host=${name} />`}
        <h2>Machines</h2>
        ${items.length ? html`<${MachineRows} items=${items} label=${`Machines on ${name}`} />` : html`<${Empty} title="No machines on this host" />`}
    <//>`;
}
