// A machine's disks, NICs and addresses.
import { html } from '../html.js';
import { path } from '../http.js';
import { hosts } from '../live.js';
import { bytes, count, parseSize, rate, sizeText } from '../format.js';
import { may, mayHosts, session } from '../session.js';
import { Ask, SIZE, ferry, isFilled, isNumber, orEmpty } from './ask.js';
import { networksOf, poolText, poolsOf } from './capacity.js';
import { change, hasProcess } from './machine_actions.js';
import { fullName } from './names.js';
import { Card, Icon, Table } from './ui.js';
import { useAnswer } from './use.js';

// ---- dialogs ----

// Its host, or all hosts if it is on none.
const hostsOf = (machine) => (hosts.value || []).filter(({ name }) => !machine.host || name === machine.host);
const whenAdded = (machine) => (hasProcess(machine) ? 'The device is hot-plugged and persists across restarts.' : 'The device will be attached the next time the machine starts.');

function addDisk(machine) {
    const pools = poolsOf(hostsOf(machine));
    const pathOf = ({ pool, size, file }) => (pool ? `${pool}:${sizeText(parseSize(size))}` : file);
    return {
        title: `Add a disk to ${machine.name}`,
        text: `${whenAdded(machine)} New disks are blank and must be formatted in the guest.`,
        verb: 'Add',
        done: 'Disk added.',
        fields: [
            { key: 'pool', label: 'Disk', options: [...pools.map((pool) => [pool.name, `New disk in pool ${poolText(pool)}`]), ['', 'Existing disk']] },
            { key: 'size', label: 'Size', initial: '10G', ...SIZE, when: ({ pool }) => pool },
            { key: 'file', label: 'File', hint: 'POOL:FILE, or an allowed host path', check: isFilled, when: ({ pool }) => !pool },
            { key: 'ro', label: 'Read-only', initial: false, when: ({ pool }) => !pool },
        ],
        command: (values) => ferry('vm', 'set', fullName(machine), '--disk', (pathOf(values) || 'FILE').replaceAll(',', ',,') + (!values.pool && values.ro ? ',ro' : '')),
        run: (values) => change(machine, 'devices', { disk: { path: pathOf(values), read_only: !values.pool && values.ro } }),
    };
}

const addNet = (machine) => ({
    title: `Add a NIC to ${machine.name}`,
    text: whenAdded(machine),
    verb: 'Add',
    done: 'NIC added.',
    fields: [{ key: 'network', label: 'Network', options: [...networksOf(hostsOf(machine)), ['', 'User mode (shares the host’s IP)']] }],
    command: ({ network }) => ferry('vm', 'set', fullName(machine), '--net', network || 'user'),
    run: ({ network }) => change(machine, 'devices', { net: network ? { kind: 'named', network } : { kind: 'user' } }),
});

const removeDevice = (machine, { id, path: file }) => ({
    title: `Remove ${id} from ${machine.name}?`,
    text: [hasProcess(machine) && 'The guest will be asked to release the device.', file && `${file} won’t be deleted.`].filter(Boolean).join(' '),
    verb: 'Remove',
    danger: true,
    done: `${id} removed.`,
    fields: [hasProcess(machine) && { key: 'force', label: 'Force removal without asking the guest (unwritten data will be lost)', initial: false }],
    command: ({ force }) => ferry('vm', 'set', fullName(machine), '--remove', id, force && '--force'),
    run: (values) => change(machine, 'remove-device', { id, ...values }),
});

const grow = (machine, { id, live }) => ({
    title: `Grow ${id} on ${machine.name}`,
    text: 'The new size takes effect immediately, but you’ll need to extend the partition and file system in the guest. Disks can’t be shrunk.',
    verb: 'Grow',
    done: `${id} resized.`,
    fields: [{ key: 'size', label: 'Size', initial: sizeText(live.size_bytes), ...SIZE }],
    command: ({ size }) => ferry('vm', 'set', fullName(machine), '--disk', `${id},size=${sizeText(parseSize(size))}`),
    run: ({ size }) => change(machine, 'resize-disk', { id, size: parseSize(size) }),
});

const limit = (machine, { id, limits = {} }) => ({
    title: `I/O limits for ${id} on ${machine.name}`,
    verb: 'Apply',
    done: `Limits updated for ${id}.`,
    fields: [
        { key: 'bps', label: 'Bytes per second', placeholder: 'Unlimited', initial: limits.bytes_per_second ? sizeText(limits.bytes_per_second) : '', check: orEmpty((text) => !parseSize(text) && 'Enter a size such as 50M.') },
        { key: 'iops', label: 'Operations per second', placeholder: 'Unlimited', initial: String(limits.operations_per_second || ''), check: orEmpty(isNumber) },
    ],
    command: ({ bps, iops }) => ferry('vm', 'set', fullName(machine), id.startsWith('net') ? '--net' : '--disk', `${id},bps=${bps ? sizeText(parseSize(bps)) : 0},iops=${iops || 0}`),
    run: ({ bps, iops }) => change(machine, 'set-device', { id, limits: { bytes_per_second: parseSize(bps) || 0, operations_per_second: Number(iops) } }),
});

function cable(machine, { id, live }) {
    const [verb, link] = live.link === 'down' ? ['Connect', 'up'] : ['Disconnect', 'down'];
    return {
        title: `${verb} ${id} on ${machine.name}?`,
        text: 'To the guest, this looks like plugging or unplugging the cable. The setting persists across restarts.',
        verb,
        command: () => ferry('vm', 'set', fullName(machine), '--net', `${id},link=${link}`),
        run: () => change(machine, 'set-device', { id, link }),
    };
}

// ---- lists ----

// The devices that it has now or from its next start on, with what the running machine reports of them as `live`.
function devicesOf({ description = {}, next }, kind, reported = []) {
    const of = (one) => (one[kind] || []).filter((device) => device.kind !== 'none').map((device, i) => ({ id: kind.slice(0, -1) + i, ...device }));
    const now = of(description);
    const later = next ? of(next) : now;
    const has = (list, { id }) => list.some((device) => device.id === id);
    return [
        ...now.map((device) => ({ ...device, live: reported.find(({ id }) => id === device.id), when: has(later, device) ? '' : 'will be removed at next start' })),
        ...later.filter((device) => !has(now, device)).map((device) => ({ ...device, when: 'will be added at next start' })),
    ];
}

const notesOf = ({ read_only, forward = [], limits = {}, live = {}, when }) =>
    [
        read_only && 'read-only',
        ...forward,
        limits.bytes_per_second && `limited to ${rate(limits.bytes_per_second)}`,
        limits.operations_per_second && `limited to ${count(limits.operations_per_second)} operations/s`,
        live.link === 'down' && 'disconnected',
        live.reason,
        when,
    ].filter(Boolean).join(', ');

function buttonsOf(machine, device, list) {
    return html`<div class="row-actions">
        ${mayHosts() && list.filter(Boolean).map(([name, dialog]) => html`<${Ask} key=${name} class="quiet" label=${`${name} ${device.id}`} dialog=${() => dialog(machine, device)}>${name}<//>`)}
    </div>`;
}

const addButton = (text, dialog) => mayHosts() && html`<${Ask} dialog=${dialog}><${Icon} name="plus" />${text}<//>`;

function Disks({ machine, list }) {
    const isSeed = (disk) => machine.description?.image && disk.path.endsWith('/seed.iso');
    const row = (disk) => [
        disk.id,
        html`<code>${disk.path}</code><p class="hint">${isSeed(disk) && 'cloud-init seed (hostname, user and SSH keys); '}${notesOf(disk)}</p>`,
        bytes(disk.live?.size_bytes ?? disk.size),
        buttonsOf(machine, disk, [disk.live && !disk.read_only && ['Grow', grow], disk.live && ['Limit', limit], ['Remove', removeDevice]]),
    ];
    return html`<${Card} title="Disks" actions=${addButton('Add disk', () => addDisk(machine))}>
        <${Table} label="List of disks" columns=${['Disk', 'Path', 'Size', '']} rows=${list.map(row)} none="No disks attached." />
        ${list.length > 0 && !hasProcess(machine) && mayHosts() && html`<p class="hint none">Start the machine to grow its disks or set I/O limits.</p>`}
    <//>`;
}

const wordsOf = (text) => text.split(/[\s,]+/).filter(Boolean);
const portsOf = ({ open }) => (open ? open.join(' ') || 'none' : 'all');

const ports = (machine, nic) => ({
    title: `Open ports on ${nic.id}`,
    text: `${machine.name} accepts incoming connections only on these ports. Existing connections aren’t affected.`,
    verb: 'Save',
    done: 'Open ports updated.',
    fields: [{ key: 'rules', label: 'Rules', hint: 'Enter “all”, “none”, or rules such as tcp:22 tcp:5432@10.80.0.0/24', initial: portsOf(nic), check: isFilled }],
    command: ({ rules }) => ferry('vm', 'set', fullName(machine), '--net', [nic.id, ...wordsOf(rules)].join(',open=')),
    run: ({ rules }) => change(machine, 'ports', { id: nic.id, ...(rules.trim() !== 'all' && { open: wordsOf(rules) }) }),
});

// What a NIC has in a network of the cluster.
function InCluster({ machine, nic }) {
    return html`<p class="hint">
        ${nic.ip && `${nic.ip}, `}open ports: ${portsOf(nic)}${' '}
        ${may('operator') && html`<${Ask} class="quiet" label=${`Edit open ports on ${nic.id}`} dialog=${() => ports(machine, nic)}>Edit<//>`}
    </p>`;
}

const networkOf = (net) => (net.kind === 'user' ? 'User mode (shares the host’s IP)' : net.network || `${net.kind} ${net.interface || net.path}`);

function Nets({ machine, list }) {
    const nicOf = ({ id }) => machine.cards?.find((nic) => nic.id === id);
    const row = (net) => [
        net.id,
        html`${networkOf(net)}<p class="hint">${notesOf(net)}</p>${nicOf(net) && html`<${InCluster} machine=${machine} nic=${nicOf(net)} />`}`,
        html`<code>${net.mac || net.live?.mac || '–'}</code>`,
        buttonsOf(machine, net, [net.live && [net.live.link === 'down' ? 'Connect' : 'Disconnect', cable], net.live && ['Limit', limit], ['Remove', removeDevice]]),
    ];
    return html`<${Card} title="NICs" actions=${addButton('Add NIC', () => addNet(machine))}>
        <${Table} label="List of NICs" columns=${['NIC', 'Network', 'MAC address', '']} rows=${list.map(row)} none="No NICs attached." />
    <//>`;
}

export function Devices({ machine }) {
    const reports = hasProcess(machine) && !session.value.tenant; // the list has paths of the host
    const { answer } = useAnswer(reports ? path('machines', machine.uuid, 'devices') : null, [machine]);
    return html`<div class="cards">
        <${Disks} machine=${machine} list=${devicesOf(machine, 'disks', answer?.devices)} />
        <${Nets} machine=${machine} list=${devicesOf(machine, 'nets', answer?.devices)} />
    </div>`;
}

// Only the guest knows them.
export function Addresses({ machine }) {
    const asks = machine.state === 'running' && machine.description?.guest_agent;
    const { answer, error, read } = useAnswer(asks ? path('machines', machine.uuid, 'addresses') : null, [machine.host]);
    if (!asks) return html`<span class="muted">${machine.state === 'running' ? 'unknown (no guest agent)' : '–'}</span>`;
    if (error) return html`<span class="muted" title=${error.message}>guest agent not responding</span> <button type="button" class="link" onClick=${read}>Retry</button>`;
    if (!answer) return html`<span class="muted">Loading…</span>`;
    return answer.addresses.length ? answer.addresses.map((address) => html`<div key=${address}><code>${address}</code></div>`) : 'none';
}
