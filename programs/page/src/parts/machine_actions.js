// What one can do with machines: with one, or with several together. Viewers see nothing of it.
import { html } from '../html.js';
import { get, inLanes, path, request } from '../http.js';
import { hosts, refreshSoon } from '../live.js';
import { bytes, many, parseSize, sentence, sizeText } from '../format.js';
import { go, toMachine } from '../router.js';
import { may, mayHosts } from '../session.js';
import { Ask, CPUS, SIZE, ferry, isFilled } from './ask.js';
import { freeMemory } from './capacity.js';
import { fullName } from './names.js';
import { Action } from './ui.js';

const POLL_MS = 500;
const TYPE_TRIES = 5;
const FAILURES_SHOWN = 5;
const SHUTDOWN = 'Waiting for the guest to shut down…';

export const hasProcess = ({ state }) => ['running', 'paused'].includes(state);

// Makes a change, and lets the page read the machine again.
export async function change(machine, verb, body = {}, method = 'POST') {
    try {
        return await request(method, path('machines', machine.uuid, ...(verb ? [verb] : [])), body);
    } finally {
        refreshSoon(machine.uuid);
    }
}

export async function awaitOperation({ operation }) {
    for (;;) {
        const { state, message } = await get(path('operations', operation));
        if (state === 'done') return;
        if (state !== 'running') throw new Error(sentence(message || state));
        await new Promise((done) => setTimeout(done, POLL_MS));
    }
}

// The cluster finishes the restart, even if this page is closed.
const restartOne = async (machine) => awaitOperation(await change(machine, 'restart'));

const killOne = (machine) => change(machine, 'stop', { timeout_ns: 0 });

// ---- dialogs for a list of machines ----

const namesOf = (list) => (list.length === 1 ? list[0].name : many(list.length, 'machine'));
const wording = (list, one, several) => (list.length === 1 ? one : several);

// A failure doesn't keep the other machines from their change.
async function each(list, work) {
    if (list.length === 1) return void (await work(list[0]));
    const failures = [];
    await inLanes(list, (machine) => work(machine).catch((error) => failures.push(`${fullName(machine)}: ${error.message}`)));
    if (failures.length) throw new Error(`Failed for ${failures.length} of ${namesOf(list)}. ${failures.slice(0, FAILURES_SHOWN).join(' ')}`);
}

const start = (list) => ({
    title: `Start ${namesOf(list)}?`,
    verb: 'Start',
    command: () => ferry('vm', 'start', list.map(fullName)),
    run: () => each(list, (machine) => change(machine, 'start')),
});

export const stop = (list) => ({
    title: `Stop ${namesOf(list)}?`,
    text: `${wording(list, 'The', 'Each')} guest will be asked to shut down, and powered off if it doesn’t.`,
    verb: 'Stop',
    danger: true,
    fields: [mayHosts() && { key: 'kill', label: 'Power off immediately (may cause data loss)', initial: false }],
    command: ({ kill }) => ferry('vm', kill ? 'kill' : 'stop', list.map(fullName)),
    run: ({ kill }) => each(list, (machine) => (kill ? killOne(machine) : change(machine, 'stop'))),
});

export const restart = (list) => ({
    title: `Restart ${namesOf(list)}?`,
    text: `${wording(list, 'The', 'Each')} machine will be shut down and restarted, which applies any pending changes.`,
    verb: 'Restart',
    command: () => ferry('vm', 'restart', list.map(fullName)),
    waits: () => SHUTDOWN,
    run: () => each(list, restartOne),
});

const targetsOf = (list) =>
    (hosts.value || []).filter((host) => host.state === 'alive' && list.some((machine) => machine.host !== host.name)).map((host) => [host.name, `${host.name} (${bytes(freeMemory(host))} free)`]);

const migrate = (list) => ({
    title: `Migrate ${namesOf(list)}`,
    text: `${wording(list, `The machine will be live-migrated from ${list[0].host}`, 'The machines will be live-migrated')}, with only a brief pause.`,
    verb: 'Migrate',
    fields: [{ key: 'to', label: 'Destination', options: [['', 'Automatic'], ...targetsOf(list)] }],
    command: ({ to }) => list.filter(({ host }) => host !== to).map((machine) => ferry('vm', 'migrate', fullName(machine), to)),
    run: ({ to }) => each(list.filter(({ host }) => host !== to), (machine) => change(machine, 'migrate', to ? { to } : {})),
});

const remove = (list, then) => ({
    title: `Delete ${namesOf(list)}?`,
    text: `${wording(list, 'The', 'Each')} machine will be stopped and deleted, along with its snapshots and any disks the cluster created for it. ${mayHosts() ? 'Other disks, including detached and diverged ones,' : 'Other disks'} will be kept.`,
    verb: 'Delete',
    danger: true,
    done: `Deleting ${namesOf(list)}.`,
    fields: [mayHosts() && { key: 'keep', label: 'Keep all disks', initial: false }],
    command: ({ keep }) => ferry('vm', 'delete', list.map(fullName), keep && '--keep-disks'),
    run: ({ keep }) => each(list, (machine) => change(machine, '', keep ? { keep_disks: true } : {}, 'DELETE')).then(then),
});

// ---- dialogs for one machine ----

// A dialog for a change that needs a start. `next(values)` is the change, and `options(values)` the same for `ferry vm set`.
// With `live`, the cluster first tries to resize the running machine.
function atNextStart(machine, { fields = [], next, options, live, ...dialog }) {
    let outcome;
    return {
        ...dialog,
        waits: ({ now }) => now && SHUTDOWN,
        done: ({ now }) => (now ? `Restarted ${machine.name} to apply the change.` : outcome || `The change will take effect the next time ${machine.name} starts.`),
        fields: [...fields, mayRestart(machine) && hasProcess(machine) && { key: 'now', label: 'Restart now', initial: false }],
        command: (values) => [ferry('vm', 'set', fullName(machine), options(values)), values.now && ferry('vm', 'restart', fullName(machine))],
        run: async (values) => {
            const { revision } = await get(path('machines', machine.uuid));
            const result = await change(machine, '', { revision, next: next(values), ...(live && !values.now && { live }) }, 'PATCH');
            outcome = result.resize && resizeText(machine, result.resize);
            if (values.now) await restartOne(machine);
        },
    };
}

// Explains the outcome of a live resize, and throws if the guest fell short.
function resizeText(machine, outcome) {
    const parts = [
        [outcome.cpus, (count) => many(count, 'vCPU')],
        [outcome.memory, (size) => `${bytes(size)} of memory`],
    ].filter(([part]) => part);
    const text = parts.map(([{ wanted, actual, reached, deferred, unconfirmed }, format]) => {
        if (deferred) return `${machine.name} will have ${format(wanted)} at its next start: ${deferred}.`;
        if (reached && unconfirmed) return `${machine.name} now has ${format(actual)}. Its guest agent isn't available, so you may need to bring the new resources online in the guest.`;
        return reached ? `${machine.name} now has ${format(actual)}.` : `You requested ${format(wanted)}, but the guest has ${format(actual)}. The new size is saved.`;
    });
    if (parts.some(([part]) => !part.reached && !part.deferred)) throw new Error(text.join(' '));
    return text.join(' ');
}

function resize(machine) {
    const { cpus, memory } = machine.next || machine;
    return atNextStart(machine, {
        title: `Resize ${machine.name}`,
        text: html`The new size takes effect immediately if possible, and otherwise the next time the machine starts. To grow a disk, go to <a href=${toMachine(machine, 'devices')}>Disks and networks</a>.`,
        live: true,
        verb: 'Resize',
        fields: [
            { key: 'cpus', label: 'vCPUs', initial: String(cpus), ...CPUS },
            { key: 'memory', label: 'Memory', initial: sizeText(memory), ...SIZE },
        ],
        next: (values) => ({ cpus: Number(values.cpus), memory: parseSize(values.memory) }),
        options: (values) => ['--cpus', values.cpus, '--memory', sizeText(parseSize(values.memory))],
    });
}

export const setScreen = (machine, screen) =>
    atNextStart(machine, {
        title: screen ? `Add a screen to ${machine.name}` : `Remove the screen from ${machine.name}`,
        text: `The screen, keyboard and mouse will be ${screen ? 'added' : 'removed'} the next time the machine starts.`,
        verb: screen ? 'Add' : 'Remove',
        next: () => ({ screen }),
        options: () => [screen ? '--screen' : '--no-screen'],
    });

const reset = (machine) => ({
    title: `Reset ${machine.name}?`,
    text: 'The machine will reboot immediately without shutting down the guest. As with a power failure, unsaved data may be lost.',
    verb: 'Reset',
    danger: true,
    command: () => ferry('vm', 'reset', fullName(machine)),
    run: () => change(machine, 'reset'),
});

// The machine types for two seconds at most, and returns the rest.
export async function typeAll(machine, text) {
    for (let idle = 0; text; ) {
        const { rest } = await request('POST', path('machines', machine.uuid, 'type'), { text });
        idle = rest === text ? idle + 1 : 0;
        if (idle === TYPE_TRIES) throw new Error(`The guest isn’t accepting keyboard input. Unsent text: ${rest}`);
        text = rest;
    }
}

export const type = (machine) => ({
    title: `Send keystrokes to ${machine.name}`,
    verb: 'Send',
    done: 'Keystrokes sent.',
    fields: [{ key: 'text', label: 'Text', hint: 'Uses the US keyboard layout. Put special keys in braces: root{Enter}, {Ctrl+Alt+F2}', check: isFilled }],
    command: ({ text }) => ferry('vm', 'type', fullName(machine), text.startsWith('-') && '--', text || 'TEXT'),
    run: ({ text }) => typeAll(machine, text),
});

export const balloon = (machine) => ({
    title: `Set the balloon target for ${machine.name}`,
    text: `The guest keeps this much of its ${bytes(machine.memory)} and immediately returns the rest to the host.`,
    verb: 'Apply',
    done: 'Balloon target updated.',
    fields: [{ key: 'size', label: 'Memory', initial: sizeText(machine.memory), ...SIZE }],
    command: ({ size }) => ferry('vm', 'balloon', fullName(machine), sizeText(parseSize(size))),
    run: ({ size }) => change(machine, 'balloon', { size: parseSize(size) }),
});

export const RESTARTS = { 'on-failure': 'On failure', always: 'Always', never: 'Never' };

const priorityOf = ({ placement }) => placement?.priority ?? 0;
const isBalanced = ({ placement }) => placement?.balance !== false;
const isPriority = (text) => !(/^-?\d+$/.test(text) && Math.abs(text) <= 1000) && 'Enter a number from -1000 to 1000.';

export const rules = (machine) => ({
    title: `Placement rules for ${machine.name}`,
    text: 'Changes take effect immediately, but won’t move a machine that’s already running.',
    verb: 'Save',
    done: 'Rules saved.',
    fields: [
        { key: 'host', label: 'Host', initial: machine.only_host || '', options: [['', 'Any host'], ...(hosts.value || []).map(({ name }) => [name, `${name} only`])] },
        { key: 'restart', label: 'Restart policy', initial: machine.restart, options: Object.entries(RESTARTS) },
        { key: 'priority', label: 'Priority', hint: 'Higher-priority machines are placed first during failover.', initial: String(priorityOf(machine)), check: isPriority },
        { key: 'balance', label: 'Allow load balancing to migrate this machine', initial: isBalanced(machine) },
    ],
    command: ({ host, restart: when, priority, balance }) =>
        ferry(
            ['vm', 'set', fullName(machine), host ? ['--host', host] : '--any-host', '--restart', when],
            Number(priority) !== priorityOf(machine) && ['--priority', priority],
            balance !== isBalanced(machine) && ['--balance', balance ? 'on' : 'off'],
        ),
    run: ({ priority, balance, ...values }) => change(machine, 'rules', { ...values, placement: { priority: Number(priority), balance } }, 'PATCH'),
});

// As on the command line, the operator types the name: a wrong click would let a machine run twice.
export const typedName = (name) => ({ key: 'name', label: `Type ${name} to confirm`, check: (text) => text !== name && `The name must match “${name}”.` });

// The cluster refuses it if anything has changed since the page has shown the machine.
export const declareDead = (machine) => ({
    title: `Declare ${machine.name} dead?`,
    text: `ferry can’t verify that this machine has stopped. Make sure that ${machine.host} is powered off, or that neither the machine nor ferryd is running on it. Otherwise, two instances could run at the same time and corrupt the disks.`,
    verb: 'Declare dead',
    danger: true,
    done: `${machine.name} can now start on another host.`,
    fields: [typedName(machine.name)],
    command: () => ferry('vm', 'declare-dead', fullName(machine)),
    run: () => change(machine, 'declare-dead', { host: machine.host, incarnation: machine.incarnation, epoch: machine.epoch }),
});

// ---- buttons ----

const isGone = ({ state }) => ['deleting', 'deleted'].includes(state);
const mayStart = ({ desired }) => desired === 'stopped';
const mayStop = ({ desired }) => desired === 'running';
const mayRestart = ({ desired, state }) => desired === 'running' && state !== 'lost';
const mayMigrate = ({ state, migration }) => mayHosts() && state === 'running' && (!migration || ['aborted', 'done'].includes(migration.stage));

// Buttons for what is possible in its current state.
export function MachineActions({ machine }) {
    if (!may('operator') || isGone(machine)) return null;
    const act = (verb) => () => change(machine, verb);
    const { state } = machine;
    return html`
        ${mayStart(machine) && html`<${Action} class="main" run=${act('start')}>Start<//>`}
        ${state === 'paused' && html`<${Action} class="main" run=${act('resume')}>Resume<//>`}
        <${Ask} dialog=${() => resize(machine)}>Resize<//>
        ${mayMigrate(machine) && html`<${Ask} dialog=${() => migrate([machine])}>Migrate<//>`}
        ${state === 'running' && html`<${Action} run=${act('pause')}>Pause<//>`}
        ${mayRestart(machine) && html`<${Ask} dialog=${() => restart([machine])}>Restart<//>`}
        ${hasProcess(machine) && html`<${Ask} dialog=${() => reset(machine)}>Reset<//>`}
        ${mayStop(machine) && html`<${Ask} dialog=${() => stop([machine])}>Stop<//>`}
        <${Ask} class="danger" dialog=${() => remove([machine], () => go('machines'))}>Delete<//>
    `;
}

const FOR_SEVERAL = [['Start', start, mayStart], ['Migrate', migrate, mayMigrate], ['Restart', restart, mayRestart], ['Stop', stop, mayStop], ['Delete', remove, () => true]];

// Each button concerns those of the machines for which it is possible.
export const SelectionActions = ({ list }) =>
    FOR_SEVERAL.map(([name, dialog, fits]) => {
        const some = list.filter((machine) => !isGone(machine) && fits(machine));
        return some.length > 0 && html`<${Ask} key=${name} class=${dialog === remove ? 'danger' : ''} dialog=${() => dialog(some)}>${name}<//>`;
    });
