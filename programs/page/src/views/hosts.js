// All hosts, and how full they are.
import { html } from '../html.js';
import { hosts } from '../live.js';
import { bytes, many } from '../format.js';
import { to } from '../router.js';
import { may } from '../session.js';
import { useTopic } from '../topic.js';
import { Ask } from '../parts/ask.js';
import { freeMemory } from '../parts/capacity.js';
import { hostState } from '../parts/names.js';
import { Card, Loading, Page, State, Table } from '../parts/ui.js';
import { addHostButton } from './cluster.js';
import { CpuBar, MemoryBar, drain } from './host.js';

const row = (host) => [
    html`<a href=${to('hosts', host.name)}>${host.name}</a>`,
    html`<${State} of=${hostState(host)} />${host.verdict_reason && html`<p class="what bad" title=${host.verdict_reason}>${host.verdict}</p>`}`,
    many(host.machines, 'machine'),
    html`${many(host.cpus_used, 'vCPU')} in use<${CpuBar} host=${host} />`,
    html`${bytes(freeMemory(host))} free<${MemoryBar} host=${host} />`,
    host.version,
    html`<div class="row-actions">
        ${may('operator') && host.state === 'alive' && html`<${Ask} class="quiet" label=${`Drain ${host.name}`} dialog=${() => drain(host)}>Drain<//>`}
    </div>`,
];

export function Hosts() {
    const all = useTopic(hosts);
    if (!all) return html`<${Page} title="Hosts"><${Loading} /><//>`;
    return html`<${Page} title="Hosts" note="Before maintenance, drain a host to migrate its machines elsewhere." actions=${addHostButton()}>
        <${Card}><${Table} label="List of hosts" columns=${['Host', 'State', 'Machines', 'vCPUs', 'Memory', 'Version', '']} rows=${all.map(row)} none="No hosts." /><//>
    <//>`;
}
