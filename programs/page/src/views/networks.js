// The cluster's networks, with the addresses of their machines.
import { html, useState } from '../html.js';
import { path, request } from '../http.js';
import { may, mayHosts, session } from '../session.js';
import { Ask, ferry, isNumber, orEmpty } from '../parts/ask.js';
import { Action, Card, Empty, Icon, Loading, Page, Problem, Table } from '../parts/ui.js';
import { useAnswer } from '../parts/use.js';
import { HostNetworks } from './resources.js';

const mayChange = () => may('admin') && !session.value.tenant;
const isNetworkName = (text) => !/^[a-z0-9][a-z0-9-]{0,9}$/.test(text) && 'Use up to 10 lowercase letters, digits or hyphens.';
const hasTunnel = ({ uplink }) => !uplink;

// The parameters that are set, as pairs. The command's options have the same names.
const choicesOf = ({ tenant, uplink, vlan, subnet, nat, encrypted }) =>
    Object.entries({ tenant, ...(uplink ? { uplink, vlan: Number(vlan) } : { subnet, nat, no_encryption: !encrypted }) }).filter(([, value]) => value);

const create = (tenants, then) => ({
    title: 'New network',
    text: 'The network is set up on each host when a machine there first needs it.',
    verb: 'Create',
    done: 'Network created.',
    fields: [
        { key: 'name', label: 'Name', check: isNetworkName },
        tenants.length > 0 && { key: 'tenant', label: 'Owner', options: [['', 'Cluster (no tenant)'], ...tenants.map(({ name }) => [name, `Tenant: ${name}`])] },
        { key: 'uplink', label: 'Uplink', hint: 'The interface that connects each host to your network, such as eth1. Leave blank to tunnel between hosts.' },
        { key: 'vlan', label: 'VLAN', hint: 'Leave blank for no VLAN.', check: orEmpty(isNumber), when: ({ uplink }) => uplink },
        { key: 'subnet', label: 'Subnet', hint: 'For example, 10.1.0.0/24. Leave blank to pick an unused subnet.', when: hasTunnel },
        { key: 'nat', label: 'Allow outbound access (NAT)', initial: true, when: hasTunnel },
        { key: 'encrypted', label: 'Encrypt traffic between hosts', initial: true, when: hasTunnel },
    ],
    command: (values) => ferry('net', 'create', values.name || 'NAME', '--cluster', choicesOf(values).map(([key, value]) => [`--${key.replace('_', '-')}`, value !== true && value])),
    run: (values) => request('POST', path('networks'), { network: values.name, ...Object.fromEntries(choicesOf(values)) }).then(() => void then()),
});

const remove = (name, then) => ({
    title: `Remove network ${name}?`,
    text: 'A network can only be removed if no NICs are attached to it.',
    verb: 'Remove',
    danger: true,
    done: `Network ${name} removed.`,
    command: () => ferry('net', 'rm', name),
    run: () => request('DELETE', path('networks', name)).then(() => void then()),
});

const summaryOf = ({ tenant, subnet, nat, encrypted, uplink, vlan, mtu }) =>
    [subnet, nat && 'NAT', uplink ? `uplink ${uplink}` : encrypted ? 'encrypted' : 'not encrypted', vlan && `VLAN ${vlan}`, `MTU ${mtu}`, tenant && `tenant ${tenant}`].filter(Boolean).join(', ');

function Machines({ name }) {
    const { answer, error, read } = useAnswer(path('networks', name));
    if (!answer) return error ? html`<${Problem} error=${error} again=${read} />` : html`<${Loading} />`;
    const row = (nic) => [nic.name, html`<code>${nic.ip || nic.mac}</code>`, nic.host || '–', nic.open ? nic.open.join(' ') || 'none' : 'all'];
    return html`<${Table} label=${`Machines on ${name}`} columns=${['Machine', 'Address', 'Host', 'Open ports']} rows=${answer.machines.map(row)} none="No machines on this network." />`;
}

function Network({ network, changed }) {
    const { name, cards, refusals } = network;
    const [checked, setChecked] = useState(null);
    const [open, setOpen] = useState(false);
    const actions = html`<div class="row-actions">
        ${mayHosts() && html`<${Action} run=${async () => setChecked(await request('POST', path('networks', name, 'check'), {}))}>Check ${name}<//>`}
        ${mayChange() && html`<${Ask} class="quiet" label=${`Remove ${name}`} dialog=${() => remove(name, changed)}>Remove<//>`}
    </div>`;
    return html`<${Card} title=${name} actions=${actions}>
        <p class="muted intro">${summaryOf(network)}</p>
        <div role="status">
            ${(checked?.failures || refusals).map(({ from, host, reason }) => html`<p class="intro tone-warn">${from && `${from} to `}${host}: ${reason}</p>`)}
            ${checked?.failures.length === 0 && html`<p class="intro">All online hosts can reach each other at the full MTU.</p>`}
        </div>
        <details onToggle=${(event) => setOpen(event.target.open)}><summary>NICs (${cards})</summary>${open && html`<${Machines} name=${name} />`}</details>
    <//>`;
}

export function Networks() {
    const { answer, error, read } = useAnswer('/v1/networks');
    const { answer: owners } = useAnswer(mayChange() ? '/v1/tenants' : null);
    const list = answer?.networks;
    const actions = owners && html`<${Ask} class="main" dialog=${() => create(owners.tenants, read)}><${Icon} name="plus" />New network<//>`;
    return html`<${Page} title="Networks" note="Networks available to your machines." actions=${actions}>
        ${error && html`<${Problem} error=${error} again=${read} />`}
        ${!list && !error && html`<${Loading} />`}
        ${list?.length === 0 && html`<${Empty} title="No cluster networks">A cluster network lets machines reach each other by name, no matter which host they’re on.<//>`}
        <div class="cards">
            ${list?.map((network) => html`<${Network} key=${network.name} network=${network} changed=${read} />`)}
            ${list && !session.value.tenant && html`<${HostNetworks} shared=${list.map(({ name }) => name)} />`}
        </div>
    <//>`;
}
