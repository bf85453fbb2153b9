// The cluster's networks, with the addresses of their machines.
import { html, useState } from '../html.js';
import { path, request } from '../http.js';
import { may, mayHosts, session } from '../session.js';
import { Ask, ferry, isNumber, orEmpty } from '../parts/ask.js';
import { Action, Card, Empty, Icon, Loading, Page, Problem, Table } from '../parts/ui.js';
import { useAnswer } from '../parts/use.js';
import { HostNetworks } from './resources.js';

const mayChange = () => may('admin') && !session.value.tenant;
const isNetworkName = (text) => !/^[a-z0-9][a-z0-9-]{0,9}$/.test(text) && 'Small letters, digits and hyphens, up to 10.';
const hasTunnel = ({ uplink }) => !uplink;

// The parameters that are set, as pairs. The command's options have the same names.
const choicesOf = ({ tenant, uplink, vlan, subnet, nat, encrypted }) =>
    Object.entries({ tenant, ...(uplink ? { uplink, vlan: Number(vlan) } : { subnet, nat, no_encryption: !encrypted }) }).filter(([, value]) => value);

const create = (tenants, then) => ({
    title: 'New network',
    text: 'Each host sets it up when a machine needs it there.',
    verb: 'Create',
    done: 'The network is created.',
    fields: [
        { key: 'name', label: 'Name', check: isNetworkName },
        tenants.length > 0 && { key: 'tenant', label: 'Belongs to', options: [['', 'the cluster itself'], ...tenants.map(({ name }) => [name, `the tenant ${name}`])] },
        { key: 'uplink', label: 'Uplink', hint: 'An interface of each host that leads to your own network, such as eth1. Empty: a tunnel connects the hosts.' },
        { key: 'vlan', label: 'VLAN', hint: 'Empty: none.', check: orEmpty(isNumber), when: ({ uplink }) => uplink },
        { key: 'subnet', label: 'Subnet', hint: 'Such as 10.1.0.0/24. Empty: a free one.', when: hasTunnel },
        { key: 'nat', label: 'Machines reach the outside (NAT)', initial: true, when: hasTunnel },
        { key: 'encrypted', label: 'Encrypt frames between hosts', initial: true, when: hasTunnel },
    ],
    command: (values) => ferry('net', 'create', values.name || 'NAME', '--cluster', choicesOf(values).map(([key, value]) => [`--${key.replace('_', '-')}`, value !== true && value])),
    run: (values) => request('POST', path('networks'), { network: values.name, ...Object.fromEntries(choicesOf(values)) }).then(() => void then()),
});

const remove = (name, then) => ({
    title: `Remove the network ${name}?`,
    text: 'No machine may have a card in it.',
    verb: 'Remove',
    danger: true,
    done: `The network ${name} is removed.`,
    command: () => ferry('net', 'rm', name),
    run: () => request('DELETE', path('networks', name)).then(() => void then()),
});

const summaryOf = ({ tenant, subnet, nat, encrypted, uplink, vlan, mtu }) =>
    [subnet, nat && 'NAT', uplink ? `uplink ${uplink}` : encrypted ? 'encrypted' : 'not encrypted', vlan && `VLAN ${vlan}`, `MTU ${mtu}`, tenant && `for the tenant ${tenant}`].filter(Boolean).join(', ');

function Machines({ name }) {
    const { answer, error, read } = useAnswer(path('networks', name));
    if (!answer) return error ? html`<${Problem} error=${error} again=${read} />` : html`<${Loading} />`;
    const row = (nic) => [nic.name, html`<code>${nic.ip || nic.mac}</code>`, nic.host || '–', nic.open ? nic.open.join(' ') || 'none' : 'all'];
    return html`<${Table} label=${`Machines in ${name}`} columns=${['Machine', 'Address', 'Host', 'Open ports']} rows=${answer.machines.map(row)} none="It has no machines." />`;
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
            ${checked?.failures.length === 0 && html`<p class="intro">The largest frame passes between all hosts that are alive.</p>`}
        </div>
        <details onToggle=${(event) => setOpen(event.target.open)}><summary>Network cards (${cards})</summary>${open && html`<${Machines} name=${name} />`}</details>
    <//>`;
}

export function Networks() {
    const { answer, error, read } = useAnswer('/v1/networks');
    const { answer: owners } = useAnswer(mayChange() ? '/v1/tenants' : null);
    const list = answer?.networks;
    const actions = owners && html`<${Ask} class="main" dialog=${() => create(owners.tenants, read)}><${Icon} name="plus" />New network<//>`;
    return html`<${Page} title="Networks" note="What network cards can be connected to." actions=${actions}>
        ${error && html`<${Problem} error=${error} again=${read} />`}
        ${!list && !error && html`<${Loading} />`}
        ${list?.length === 0 && html`<${Empty} title="No networks in the cluster">In such a network, machines reach each other by name, on whichever host they run.<//>`}
        <div class="cards">
            ${list?.map((network) => html`<${Network} key=${network.name} network=${network} changed=${read} />`)}
            ${list && !session.value.tenant && html`<${HostNetworks} shared=${list.map(({ name }) => name)} />`}
        </div>
    <//>`;
}
