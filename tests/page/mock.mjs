// A server with the same HTTP API as ferryd, and an invented cluster: for work on the page without hosts, and for tests
// with more machines than a test can start.
//
//   node tests/page/mock.mjs [PORT] [MACHINES]     then open http://127.0.0.1:PORT; every token is valid
//   LONG=1 node ...                                the same with the longest names and reasons
//   LOST=gamma node ...                            the same without one of the hosts
//   ENDLESS=1 node ...                             migrations continue until they are cancelled
import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { extname, join } from 'node:path';
import { fileURLToPath } from 'node:url';

const PAGE = process.env.FERRY_PAGE || fileURLToPath(new URL('../../build/page', import.meta.url));
const TYPES = { '.html': 'text/html', '.js': 'text/javascript', '.css': 'text/css', '.svg': 'image/svg+xml', '.txt': 'text/plain' };
const POLICY = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'";
const GIB = 2 ** 30;
const long = (name, length = 40) => (process.env.LONG ? `${name}-${'with-a-name-as-long-as-possible-'.repeat(length / 30)}`.slice(0, length) : name);
const why = (reason) => (process.env.LONG ? `${reason}, ${'and the host adds a sentence that goes on '.repeat(6).trim()}` : reason);

// ---- the cluster ----

let revision = 1000;
const streams = new Set();
const log = [];
const deletions = []; // names of machines
const hosts = ['alpha', 'beta', 'gamma'].map((name, i) => ({
    name: i ? long(name) : name,
    state: name === process.env.LOST ? 'dead' : 'alive',
    role: i ? 'voter' : 'leader',
    incarnation: 1,
    cpus: 16,
    memory: 64 * GIB,
    memory_reserved: 0,
    version: '0.3.0',
    address: `10.0.0.${i + 1}:7002`,
    labels: [`rack=${i + 1}`],
    nets: i < 2 ? ['lan', long('storage')] : ['lan'],
    pools: [
        { name: 'images', path: `/srv/${long('images')}`, type: 'directory', shared: true, size: 2048 * GIB, free: 700 * GIB },
        ...(i < 2 ? [{ name: long('fast'), path: 'vg0', type: 'lvm', shared: false, ...(i ? { error: why('the volume group is missing') } : { size: 900 * GIB, free: 40 * GIB }) }] : []),
    ],
    cpu_level: 3,
    cpu_ratio: 4000,
}));
const machines = new Map();

const hostOf = (name) => hosts.find((host) => host.name === name);
const machineOf = (name) => machines.get(name) || [...machines.values()].find((machine) => machine.name === name || machine.name === long(name));

function tell(event) {
    const full = { ...event, revision: ++revision, time: new Date().toISOString(), uuid: event.uuid || '', name: event.name || '' };
    log.push(full);
    for (const stream of streams) stream.write(`id: ${revision}\ndata: ${JSON.stringify(full)}\n\n`);
}

function change(machine, values, event) {
    Object.assign(machine, values);
    machine.revision = revision + 1;
    tell({ uuid: machine.uuid, name: machine.name, ...event });
}

const stateOf = (machine) => ({ event: 'state', state: machine.state, host: machine.host, reason: machine.reason });

function create(name, values = {}) {
    const uuid = createHash('md5').update(`${name}`).digest('hex').replace(/(.{8})(.{4})(.{4})(.{4})(.*)/, '$1-$2-$3-$4-$5');
    const machine = {
        name,
        uuid,
        desired: 'running',
        state: 'running',
        host: hosts[machines.size % 3].name,
        incarnation: 1,
        epoch: 3,
        cpus: 2,
        memory: 2 * GIB,
        restart: 'on-failure',
        ha: true,
        reason: '',
        restarts: 0,
        waits: '',
        stuck: false,
        get verdict() {
            return { running: 'fine', paused: 'fine', stopped: 'fine', pending: 'stuck', failed: 'stuck', lost: 'stuck' }[this.state] || 'in-progress';
        },
        get verdict_reason() {
            return this.verdict === 'fine' ? '' : this.waits ? `it waits ${this.waits}` : this.reason || `it is ${this.state}`;
        },
        queue_position: 0,
        revision: ++revision,
        cards: [{ name, id: 'net0', network: 'lan', ip: '10.80.0.130' }],
        description: { cpus: 2, memory: 2 * GIB, balloon: true, screen: true, guest_agent: true, disks: [{ id: 'disk0', path: `images:${name}/disk` }], nets: [{ id: 'net0', kind: 'named', network: 'lan', mac: '52:54:00:12:34:56' }], image: { name: 'debian:12', seed: { user: 'root', keys: ['ssh-ed25519 AAAA'] } } },
        ...values,
    };
    machines.set(uuid, machine);
    return machine;
}

const names = ['web', 'mail', 'database', 'build', 'monitor', 'git', 'wiki', 'proxy', 'cache', 'search', 'backup'];
const tenant = process.env.LONG ? long('shop') : '';
names.forEach((name) => create(long(name), { tenant }));
for (let i = names.length; i < Number(process.argv[3] || 0); i++) create(`node-${String(i).padStart(5, '0')}`, { memory: GIB / 4, cpus: 1 });
machineOf('cache').description.screen = false;
machineOf('database').replica = { setting: 'auto', max_loss_ns: 30e9, host: hosts[0].name, state: 'current', failover_ms: 0 };
Object.assign(machineOf('wiki'), { state: 'stopped', desired: 'stopped', host: '' });
Object.assign(machineOf('search'), { state: 'pending', host: '', reason: why('no host has 128 GiB of free memory'), memory: 128 * GIB });
Object.assign(machineOf('build'), { state: 'failed', reason: why('the kernel image images:vmlinuz is missing') });
if (process.env.LOST) Object.assign(machineOf('git'), { state: 'lost', ha: false, host: process.env.LOST, waits: 'for an operator', stuck: true });
for (const machine of machines.values()) if (names.some((name) => machine.name === long(name))) tell({ uuid: machine.uuid, name: machine.name, tenant, ...stateOf(machine) });
tell({ event: 'host-alive', host: hosts[2].name });

function hostNow(host) {
    const own = [...machines.values()].filter((machine) => machine.host === host.name);
    const sum = (key) => own.reduce((all, machine) => all + machine[key], 0);
    return { ...host, machines: own.length, cpus_used: sum('cpus'), memory_used: sum('memory') };
}

const ROOM = [{ host: 'alpha', machines: 2, unplaced: 1, bound: 0, stranded: [{ name: 'db', bound: false, reason: 'no host is eligible: 2 hosts lack memory' }] }, { host: 'beta', machines: 2, unplaced: 0, bound: 0, stranded: [] }];
const SYMPTOM = "guests on host 'alpha' wait for a CPU 18 % of the time";
const PLAN = { mode: 'propose', overloaded: [{ host: 'alpha', symptom: SYMPTOM, obstacle: '' }], moves: [{ name: 'mail', uuid: 'u', from: 'alpha', to: 'beta', disk_bytes: 0, reason: SYMPTOM }], refill_obstacle: '' };

function clusterNow() {
    const alive = hosts.filter((host) => host.state !== 'dead').length;
    return {
        settings: { cluster: '6f1e…', held: false, lease_ns: 10e9, deadline_ns: 7e9 },
        revision,
        manager: hosts[0].name,
        members: hosts.map((host, i) => ({ id: String(i), name: host.name, role: host.role, match: host.state === 'dead' ? revision - 80 : revision, alive: host.state !== 'dead' })),
        client_hosts: 0,
        voters: 3,
        voters_alive: alive,
        may_fail: alive - 2,
        hosts: 3,
        hosts_alive: alive,
        machines: machines.size,
        machines_running: [...machines.values()].filter((machine) => machine.state === 'running').length,
        migrations: 0,
        migrations_waiting: 0,
        room: process.env.LOST ? ROOM : ROOM.slice(1),
    };
}

// ---- live numbers ----

const wave = (t, i) => Math.sin(t / 9000 + i) * 0.3 + Math.sin(t / 2300 + i * 2) * 0.15 + 0.5;

function series(since, columns) {
    const end = Math.floor(Date.now() / 2000) * 2000;
    const time_ms = [];
    for (let t = Math.max(end - 149 * 2000, (Math.floor(since / 2000) + 1) * 2000); t <= end; t += 2000) time_ms.push(t);
    return { interval_ms: 2000, samples: { time_ms, ...Object.fromEntries(Object.entries(columns).map(([name, most], i) => [name, time_ms.map((t) => Math.round(most * wave(t, i)))])) } };
}

const MACHINE_COLUMNS = (machine) => ({ cpu: 900 * machine.cpus, cpu_steal: 80, memory_used: machine.memory, disk: 4e7, net_received: 2e6, net_sent: 7e6 });
const HOST_COLUMNS = { cpu_user: 6000, cpu_system: 2500, cpu_steal: 900, cpu_idle: 7000, memory_used: 40 * GIB, disk_read: 6e7, disk_written: 3e7, net_received: 5e7, net_sent: 8e7 };

// With a gap.
function history(search, columns) {
    const [step, length] = search.get('period') === 'day' ? [300e3, 288] : [1800e3, 336];
    const time_ms = Array.from({ length }, (_, i) => (Math.floor(Date.now() / step) - length + 1 + i) * step).filter((_, i) => i < 100 || i > 120);
    return { interval_ms: step, samples: { time_ms, ...Object.fromEntries(Object.entries(columns).map(([name, most], i) => [name, time_ms.map((t) => Math.round(most * wave(t / 1500, i)))])) } };
}

// Each kind of use has its own busiest machine.
function numbersOf({ uuid, name, memory }) {
    const of = (busiest, most) => Math.round(most * (name === long(busiest) ? 1 : parseInt(uuid.slice(0, 2), 16) / 600));
    return { uuid, name, cpu: of('database', 1900), cpu_steal: of('mail', 400), memory_used: of('cache', memory), disk: of('backup', 9e7), net_received: of('proxy', 4e7), net_sent: of('proxy', 2e7) };
}

// ---- devices ----

function ofDevices(method, machine, what, body) {
    const { description } = machine;
    const kind = body.disk || body.id?.startsWith('disk') ? 'disks' : 'nets';
    const device = description[kind].find(({ id }) => id === body.id);
    if (method === 'GET') return { devices: [...description.disks, ...description.nets].map(({ id, size = 10 * GIB, link }) => ({ id, size_bytes: size, link })) };
    if (what === 'devices') description[kind].push({ ...(body.disk || body.net), id: kind.slice(0, -1) + description[kind].length });
    else if (what === 'remove-device') description[kind] = description[kind].filter((one) => one !== device);
    else Object.assign(device, body);
    return {};
}

// ---- networks ----

function ofNetworks(name, what) {
    const lan = { name: 'lan', subnet: '10.80.0.0/24', nat: true, encrypted: true, mtu: 1350, cards: 1, refusals: [] };
    if (what === 'check') return { failures: [{ from: 'alpha', host: 'beta', reason: 'no frame arrives' }] };
    return name ? { ...lan, machines: [...machines.values()][0].cards } : { networks: [lan] };
}

// ---- disks ----

const diskOf = (name, state, more) => ({ name: `${name}/disk0`, path: `fast:${long(name)}.img`, state, made_by: 'ferry', size_bytes: 20 * GIB, stored_bytes: 3 * GIB, used_by: [], moved_to: '', problem: '', ...more });
let disks = [diskOf('web', 'current', { used_by: ['web'] }), diskOf('cache', 'old', { moved_to: 'beta' }), diskOf('build', 'diverged', { moved_to: 'beta', problem: why('the copy may have other data') })];

function ofDisks(what, body) {
    if (what === 'remove-disk') disks = disks.filter(({ path }) => path !== body.path);
    if (what === 'prune-disks') disks = disks.filter(({ state }) => state !== 'old');
    return { disks, problems: [] };
}

// ---- snapshots ----

function ofSnapshots(method, machine, what, { snapshot: name, disks_only }) {
    machine.snapshots ??= [{ name: long('installed'), created: 1790000000, bytes: 3 * GIB, memory: false, parent: '', present: true }];
    const parent = machine.snapshots.at(-1)?.name || '';
    if (method === 'GET') return { snapshots: machine.snapshots, busy: '', failure: '' };
    if (what === 'verify-snapshot') return { done: true };
    if (what === 'snapshots') machine.snapshots.push({ name, created: Date.now() / 1000, bytes: GIB, memory: !disks_only, parent });
    else machine.snapshots = machine.snapshots.filter((one) => one.name !== name);
    return { done: true };
}

// ---- migrations ----

function migrate(machine, to) {
    const target = to || hosts.find((host) => host.name !== machine.host && host.state === 'alive').name;
    const steps = ['reserved', 'incoming', 'switching'];
    machine.status = { phase: 'connecting', round: 0, remaining_bytes: machine.memory, bytes_per_second: 0, dirty_bytes_per_second: 0 };
    const next = () => {
        if (machine.cancelled) return end('aborted');
        if (steps.length) {
            const stage = steps.shift();
            change(machine, { migration: { stage, id: 'm', target } }, { event: 'owner', stage: 'started', host: machine.host, epoch: machine.epoch, migration: stage, target });
            return setTimeout(next, 500);
        }
        const { status } = machine;
        if (status.round >= 5 && !process.env.ENDLESS) return end('done');
        Object.assign(status, { phase: 'rounds', round: status.round + 1, remaining_bytes: Math.round(status.remaining_bytes / 5), bytes_per_second: 1.1e9, dirty_bytes_per_second: 9e7 });
        status.expected_downtime_us = status.remaining_bytes / 1100;
        setTimeout(next, 900);
    };
    const end = (stage) => {
        machine.cancelled = false;
        machine.status.phase = stage === 'done' ? 'completed' : 'failed';
        if (stage === 'done') Object.assign(machine.status, { downtime_us: 3400, elapsed_ms: 6100, bytes: 2.4e9 });
        else machine.status.error = 'the migration was cancelled';
        change(machine, { migration: undefined, host: stage === 'done' ? target : machine.host, epoch: machine.epoch + 1 }, { event: 'owner', stage: 'started', host: target, epoch: machine.epoch, migration: stage, target });
    };
    next();
    return { to: target };
}

// ---- the API ----

class Refusal extends Error {
    constructor(status, code, detail) {
        super(detail);
        Object.assign(this, { status, code });
    }
}

function machineAction(machine, verb, body) {
    const now = (state, event) => change(machine, { state, ...event }, { ...stateOf({ ...machine, state }) });
    if (verb === 'start' || verb === 'restart') {
        change(machine, { desired: 'running', state: 'starting', host: hosts[1].name, ...(machine.next && { cpus: machine.next.cpus, memory: machine.next.memory, description: machine.next }), next: undefined }, { event: 'desired', desired: 'running', migrate_to: '' });
        setTimeout(() => now('running'), 1200);
    } else if (verb === 'stop') {
        change(machine, { desired: 'stopped' }, { event: 'desired', desired: 'stopped', migrate_to: '' });
        setTimeout(() => now('stopped', { host: '' }), 800);
    } else if (verb === 'pause' || verb === 'resume') now(verb === 'pause' ? 'paused' : 'running');
    else if (verb === 'restore') now('running', { desired: 'running', host: hosts[1].name });
    else if (verb === 'migrate') return migrate(machine, body.to);
    else if (verb === 'cancel-migration') machine.cancelled = true;
    else if (verb === 'declare-dead') now('running', { host: hosts[0].name, waits: '', stuck: false });
    else if (body.next) machine.next = { ...machine.description, ...body.next };
    return { operation: `${verb}-${machine.uuid}` };
}

function explain(machine) {
    return {
        waits: machine.waits,
        host: machine.host,
        best: machine.memory > 64 * GIB ? '' : hosts[1].name,
        why_not: machine.reason,
        protected: true,
        protection: 'protected against the loss of its host',
        violations: [],
        hosts: hosts.map((host) => ({ host: host.name, reason: machine.memory > 64 * GIB ? 'memory' : 'fits', text: machine.memory > 64 * GIB ? why('it has 58 GiB of free memory, and the machine needs 128 GiB') : '', score: 1 })),
    };
}

// As guests print it: colours, a progress that is printed over itself, a cleared screen, and a title without an end.
const OUTPUT =
    '[    0.000000] Linux version 6.1.0-28-amd64\r\n[\x1b[0;32m  OK  \x1b[0m] Reached target \x1b[0;1;39mMulti-User System\x1b[0m.\r\n' +
    'Checking the disk:  10 %\rChecking the disk: 100 %\r\n\x1b]0;a title\r\n\x1b[H\x1b[J[   12.345678] Kernel panic - not syncing: VFS: Unable to mount root fs\r\n';

function ofMachine(method, name, what, body, search) {
    const machine = machineOf(name);
    if (!machine) throw new Refusal(404, 'not-found', `there is no machine '${name}' (\`ferry vm ls\` lists them)`);
    if (method === 'GET' && !what) return machine;
    if (method === 'GET' && what === 'explain') return explain(machine);
    if (method === 'GET' && what === 'migration') return machine.status || {};
    if (method === 'GET' && what === 'log') return { text: OUTPUT };
    if (method === 'GET' && what === 'events') return { events: log.filter((event) => event.uuid === machine.uuid), revision };
    if (method === 'GET' && what === 'stats') return series(Number(search.get('since_ms')), MACHINE_COLUMNS(machine));
    if (what === 'history') return history(search, MACHINE_COLUMNS(machine));
    if (what === 'addresses') return { addresses: ['10.0.3.17', '2001:db8:85a3:1234:5054:ff:fe12:3456'] };
    if (what === 'type') return { rest: body.text.slice(4), taken: true };
    if (what === 'why') return { findings: [{ text: why('its vCPUs waited for a CPU 40 % of the time'), action: 'raise its weight, or migrate it' }] };
    if (what === 'backup' && method === 'POST') machine.backedUp = Date.now();
    if (what === 'backup') return { good_ms: machine.backedUp || Date.now() - 3 * 86400000, location: '/mnt/nas', job: '', failure: '' };
    if (/snapshot/.test(what)) return ofSnapshots(method, machine, what, body);
    if (what === 'ports') return Object.assign(machine.cards[0], body);
    if (/device|disk/.test(what)) return ofDevices(method, machine, what, body);
    if (what === 'cpu') {
        machine.description.cpu_time = { ...machine.description.cpu_time, ...body.cpu_time };
        change(machine, {}, { event: 'desired', desired: machine.desired, migrate_to: '' });
        return { running: true };
    }
    if (method === 'DELETE') {
        machines.delete(machine.uuid);
        deletions.push(machine.name);
        tell({ uuid: machine.uuid, event: 'gone' }); // its name is gone, too
        return {};
    }
    return machineAction(machine, what, body);
}

function list(search) {
    const limit = Number(search.get('limit')) || 1000;
    const rest = [...machines.values()].sort((a, b) => (a.uuid < b.uuid ? -1 : 1)).filter((machine) => machine.uuid > (search.get('after') || ''));
    return { machines: rest.slice(0, limit), revision, more: rest.length > limit, last: rest[limit - 1]?.uuid || '' };
}

function createMachine(body) {
    if (machineOf(body.name)) throw new Refusal(409, 'exists', `there is a machine '${body.name}' already`);
    const machine = create(body.name, { state: 'starting', host: body.host || hosts[1].name, reason: `downloading ${body.image}`, tenant: body.tenant, ...body.description });
    tell({ uuid: machine.uuid, name: machine.name, event: 'desired', desired: 'running', migrate_to: '' });
    setTimeout(() => change(machine, { state: 'running', reason: '' }, stateOf({ ...machine, state: 'running' })), 2500);
    return { uuid: machine.uuid, name: machine.name, tenant: machine.tenant };
}

function ofHost(method, name, what, search) {
    const host = hostOf(name);
    if (what === 'stats') {
        if (host.state === 'dead') throw new Refusal(503, 'failed', `'${name}' doesn't answer`);
        const running = [...machines.values()].filter((machine) => machine.host === name && machine.state === 'running');
        return { cpus: 16, memory: 64 * GIB, certificate_ends: Date.now() / 1000 + (name === 'gamma' ? 5.5 : 300) * 86400, ...series(Number(search.get('since_ms')), HOST_COLUMNS), machines: running.map(numbersOf) };
    }
    if (what === 'history') return history(search, HOST_COLUMNS);
    if (what === 'declare-dead') return {};
    if (method === 'DELETE') return void hosts.splice(hosts.indexOf(host), 1) || {};
    host.state = what === 'drain' ? 'drained' : 'alive';
    tell({ event: 'host-changed', host: name, draining: what === 'drain' });
    return {};
}

const tenants = [
    { name: long('shop'), limits: { machines: 10, cpus: 40, memory: 64 * GIB, disk: 500 * GIB, labels: { [long('license:sql')]: 4 } }, use: { machines: 6, cpus: 38, memory: 30 * GIB, disk: 120 * GIB, labels: { [long('license:sql')]: 2 } } },
    { name: 'research', limits: { cpus: 100 }, use: { machines: 3, cpus: 12, memory: 12 * GIB, disk: 80 * GIB } },
];

const tokens = ['alice', 'monitoring'].map((name, i) => ({ id: `${i}`.repeat(16), name: long(name), role: i ? 'viewer' : 'admin', tenant: '', made: 1.79e9, ends: 1.9e9 }));

function ofTokens(method, id, body) {
    if (method === 'GET') return { tokens };
    if (method === 'DELETE') return void tokens.splice(tokens.findIndex((token) => token.id === id), 1) || {};
    const made = Math.floor(Date.now() / 1000);
    const token = { id: String(made).padStart(16, '0'), name: body.name, role: body.role, tenant: body.tenant || '', made, ends: made + body.ttl_ns / 1e9 };
    tokens.push(token);
    return { ...token, token: `ferry_${token.id}_${'0123456789abcdef'.repeat(4)}` };
}

// In two pages, the oldest change first.
function audit(search) {
    const all = Array.from({ length: 1500 }, (_, i) => ({
        id: String(i).padStart(16, '0'),
        time_ms: Date.now() - (1500 - i) * 60000,
        who: i % 3 ? "client 'alice'" : "token 'deploy'",
        origin: '10.0.0.7',
        tenant: '',
        host: hosts[0].name,
        method: i % 5 ? 'vm.start' : 'vm.migrate',
        target: long(names[i % names.length]),
        result: i % 50 === 49 ? 'refused' : 'done',
        reason: i % 50 === 49 ? why("token 'deploy' may not do this") : '',
    }));
    for (const target of deletions) all.push({ ...all[1], id: String(all.length).padStart(16, '0'), time_ms: Date.now(), method: 'vm.delete', target });
    const rest = all.filter(({ id }) => id > (search.get('after') || ''));
    return { entries: rest.slice(0, 1000), more: rest.length > 1000, last: rest[999]?.id || '' };
}

const operations = () => [
    ...hosts.filter((host) => host.state === 'drained').map((host) => ({ id: host.name, method: 'cluster.drain', name: host.name, state: 'running', percent: 35, begun_ms: Date.now() })),
    { id: 'old', method: 'vm.start', name: long('build'), state: 'failed', message: machineOf('build')?.reason, begun_ms: Date.now() - 3600e3 },
];

const [seed, leecher, liar] = [0, 1, 2].map((i) => hosts[i % hosts.length].name);
const IMAGE = { name: 'debian:12', digest: 'd12b'.repeat(16), size: 3 * GIB, holders: [seed, liar], pending: [leecher], faults: [{ host: leecher, kind: 'dropped', text: liar }] };
const IMAGE_PEERS = {
    pieces: 4000,
    peers: [
        { host: leecher, role: 'leecher', pieces: 1600, duration_ms: 4000, error: '', sources: [{ host: seed, state: 'sending', bytes: 400 * 2 ** 20 }, { host: liar, state: 'dropped', bytes: 0 }] },
        ...[seed, liar].map((host) => ({ host, role: 'seed', pieces: 4000, duration_ms: 0, error: '', sources: [] })),
    ],
};

// The page only waits for stops.
const operationOf = (id) => ({ state: id.startsWith('stop-') && machineOf(id.slice(5)).state !== 'stopped' ? 'running' : 'done' });

function answer(method, [first, name, what], body, search) {
    if (first === 'session') return { name: long('alice'), role: process.env.ROLE || 'admin', tenant: process.env.TENANT || '' };
    if (process.env.TENANT && ['cluster', 'hosts'].includes(first)) throw new Refusal(403, 'not-allowed', 'this is not for tenants');
    if (first === 'cluster' && name === 'join-tokens') return { token: '0123456789abcdef'.repeat(6), address: hosts[0].address };
    if (first === 'cluster' && name === 'backup') return { backup: Buffer.from('FERRYBAK\x01\xff', 'latin1').toString('base64') };
    if (first === 'cluster' && name === 'balance') return PLAN;
    if (first === 'cluster') return clusterNow();
    if (first === 'hosts' && /disk/.test(what)) return ofDisks(what, body);
    if (first === 'hosts') return name ? ofHost(method, name, what, search) : { hosts: hosts.map(hostNow) };
    if (first === 'machines' && name) return ofMachine(method, name, what, body, search);
    if (first === 'machines') return method === 'POST' ? createMachine(body) : list(search);
    if (first === 'image-copies') return { images: [IMAGE] };
    if (first === 'images' && name) return what === 'peers' ? IMAGE_PEERS : { digest: IMAGE.digest, hosts: IMAGE.holders };
    if (first === 'images') return { images: ['debian:12', 'debian:13', 'ubuntu:24.04', 'fedora:42', 'alpine:3.22'].map((image) => ({ name: image, title: image.replace(/^./, (first) => first.toUpperCase()).replace(':', ' '), published: true, stored: 0 })) };
    if (first === 'operations') return name ? operationOf(name) : { operations: operations() };
    if (first === 'tokens') return ofTokens(method, name, body);
    if (first === 'audit') return audit(search);
    if (first === 'networks') return ofNetworks(name, what);
    if (first === 'tenants') return { tenants };
    if (first === 'replicas') return { replicas: [machineOf(search.get('name'))].map(({ replica }) => ({ ...replica, lag_ms: 3000, summary: `${replica.host}, 3 s` })) };
    if (first === 'backup-repositories') return { repositories: [{ location: '/mnt/nas', tenant: '' }] };
    if (first === 'backup-schedules') return { schedules: [{ machine: '', location: '/mnt/nas', every_ms: 86400000 }] };
    if (first === 'events') return { events: log, revision, more: false };
    if (first === 'usage') return { machines: [...machines.values()].slice(0, 40).map((machine, i) => ({ uuid: machine.uuid, name: machine.name, tenant: i % 2 ? tenants[0].name : '', machine_hours: 520.4, vcpu_hours: 1040.8, memory_gib_hours: 1040.8, disk_gib_hours: 10408 })) };
    throw new Refusal(404, 'not-found', 'there is no such resource');
}

// ---- HTTP ----

let signed_in = !process.env.SIGN_IN;

function send(response, status, type, body, headers = {}) {
    response.writeHead(status, { 'Content-Type': type, 'Content-Security-Policy': POLICY, ...headers });
    response.end(body);
}

function stream(request, response) {
    response.writeHead(200, { 'Content-Type': 'text/event-stream' });
    response.write(': hello\n\n');
    streams.add(response);
    const beat = setInterval(() => response.write('event: heartbeat\ndata: {}\n\n'), 15000);
    request.on('close', () => {
        clearInterval(beat);
        streams.delete(response);
    });
}

function file(response, path) {
    const name = path === '/' ? 'index.html' : path.slice(1);
    try {
        send(response, 200, TYPES[extname(name)], readFileSync(join(PAGE, name)));
    } catch {
        send(response, 404, 'text/plain', 'not found');
    }
}

const server = createServer(async (request, response) => {
    const url = new URL(request.url, 'http://mock');
    if (!url.pathname.startsWith('/v1/')) return file(response, url.pathname);
    const parts = url.pathname.slice(4).split('/').map(decodeURIComponent);
    if (parts[0] === 'events' && request.headers.accept === 'text/event-stream') return stream(request, response);
    let text = '';
    for await (const part of request) text += part;
    try {
        if (parts[0] === 'session' && request.method !== 'GET') signed_in = request.method === 'POST';
        if (!signed_in) throw new Refusal(401, 'not-allowed', 'the token is unknown, was revoked, or has expired');
        send(response, 200, 'application/json', JSON.stringify(answer(request.method, parts, text ? JSON.parse(text) : {}, url.searchParams)));
    } catch (error) {
        send(response, error.status || 500, 'application/problem+json', JSON.stringify({ title: 'Error', status: error.status, code: error.code, detail: error.message }));
    }
});

// ---- a console that repeats what one types (RFC 6455; frames of up to 125 bytes) ----

function frame(text) {
    const bytes = Buffer.from(text);
    return Buffer.concat([Buffer.from([0x82, bytes.length]), bytes]);
}

server.on('upgrade', (request, socket) => {
    const key = createHash('sha1').update(`${request.headers['sec-websocket-key']}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`).digest('base64');
    socket.write(`HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: ${key}\r\n\r\n`);
    socket.write(frame('\r\n\x1b[32mDebian GNU/Linux 12\x1b[0m web ttyS0\r\n\r\n\x1b[38;2;255;180;90mweb\x1b[0m login: '));
    socket.on('data', (data) => {
        if ((data[0] & 15) === 8) return socket.end();
        const length = data[1] & 127;
        const mask = data.subarray(2, 6);
        socket.write(frame(String(Buffer.from(data.subarray(6, 6 + length).map((byte, i) => byte ^ mask[i % 4]))).replace('\r', '\r\n')));
    });
    socket.on('error', () => {});
});

server.listen(Number(process.argv[2] || 8080), '127.0.0.1', () => console.log(`http://127.0.0.1:${server.address().port}`));
