// A machine's snapshots. Its host makes and removes them in the background.
import { html, useEffect } from '../html.js';
import { path, request } from '../http.js';
import { bytes, sentence, time } from '../format.js';
import { mayHosts } from '../session.js';
import { Ask, ferry } from './ask.js';
import { awaitOperation, change, hasProcess } from './machine_actions.js';
import { NAME, fullName } from './names.js';
import { Card, Icon, Loading, Problem, Table } from './ui.js';
import { useAnswer } from './use.js';

const BUSY_MS = 1000;

const isSnapshotName = (text) => (!NAME.test(text) || text.includes('.')) && 'Use up to 40 lowercase letters, digits, hyphens or underscores.';

function freeName(list) {
    let number = list.length + 1;
    while (list.some(({ name }) => name === `snapshot-${number}`)) number++;
    return `snapshot-${number}`;
}

const create = (machine, list, read) => ({
    title: `Take a snapshot of ${machine.name}`,
    text: hasProcess(machine) ? 'Captures the current disk and memory state while the machine keeps running.' : 'The machine is stopped, so only its disks will be captured.',
    verb: 'Take snapshot',
    fields: [
        { key: 'snapshot', label: 'Name', initial: freeName(list), check: isSnapshotName },
        hasProcess(machine) && { key: 'disks_only', label: 'Disks only (exclude memory)', initial: false },
    ],
    command: ({ snapshot, disks_only }) => ferry('vm', 'snapshot', fullName(machine), snapshot || 'NAME', disks_only && '--disks-only'),
    run: (values) => change(machine, 'snapshots', values).finally(read),
});

// Fails if the snapshot is damaged.
async function awaitVerification(machine, params) {
    let { done } = await change(machine, 'verify-snapshot', params);
    while (!done) {
        await new Promise((resolve) => setTimeout(resolve, BUSY_MS));
        const { busy, failure } = await request('GET', path('machines', machine.uuid, 'snapshots'));
        if (failure) throw new Error(failure);
        done = !busy;
    }
}

const verify = (machine, { name }, read) => ({
    title: `Verify snapshot ${name}?`,
    text: 'The host will read the entire snapshot and verify its checksums. Nothing will be modified.',
    verb: 'Verify',
    done: `No corruption found in ${name}.`,
    command: () => ferry('vm', 'snapshot', 'verify', fullName(machine), name),
    run: () => awaitVerification(machine, { snapshot: name }).finally(read),
});

const restore = (machine, { name, memory }) => ({
    title: `Restore ${machine.name} to ${name}?`,
    text: `All changes since the snapshot will be lost. ${memory ? 'The machine will resume from the saved state' : 'The disks will be restored, and the machine will reboot if it’s running'}.`,
    verb: 'Restore',
    danger: true,
    done: `Restored ${machine.name} to ${name}.`,
    command: () => ferry('vm', 'restore', fullName(machine), name, '--yes'),
    run: async () => {
        await awaitOperation(await change(machine, 'restore', { snapshot: name }));
    },
});

const remove = (machine, { name }, read) => ({
    title: `Remove snapshot ${name}?`,
    text: 'The machine and its other snapshots won’t be affected.',
    verb: 'Remove',
    danger: true,
    command: () => ferry('vm', 'snapshot', 'rm', fullName(machine), name),
    run: () => change(machine, 'remove-snapshot', { snapshot: name }).finally(read),
});

export function Snapshots({ machine }) {
    const { answer, error, read } = useAnswer(path('machines', machine.uuid, 'snapshots'), [machine.state]);
    useEffect(() => {
        const timer = answer?.busy && setTimeout(read, BUSY_MS);
        return () => clearTimeout(timer);
    }, [answer]);
    if (error) return html`<${Problem} error=${error} again=${read} />`;
    if (!answer) return html`<${Loading} />`;
    const { snapshots, busy, failure } = answer;
    const may = mayHosts() && !busy;
    const row = (snapshot) => [
        html`${snapshot.name}${snapshot.present && html`<p class="hint">current disks are based on this snapshot</p>`}`,
        time(snapshot.created * 1000),
        `${bytes(snapshot.bytes)}, ${snapshot.memory ? 'with' : 'without'} memory`,
        snapshot.parent || '–',
        html`<div class="row-actions">
            ${may && [['Restore', restore], ['Verify', verify], ['Remove', remove]].map(([name, dialog]) => html`<${Ask} key=${name} class="quiet" label=${`${name} ${snapshot.name}`} dialog=${() => dialog(machine, snapshot, read)}>${name}<//>`)}
        </div>`,
    ];
    return html`<${Card} title="Snapshots" actions=${may && html`<${Ask} dialog=${() => create(machine, snapshots, read)}><${Icon} name="plus" />New snapshot<//>`}>
        <p role="status" class="muted">${busy ? sentence(`the host is ${busy}`) : failure && sentence(failure)}</p>
        <${Table} label="List of snapshots" columns=${['Snapshot', 'Created', 'Size', 'Parent', '']} rows=${snapshots.map(row)} none="No snapshots yet." />
    <//>`;
}
