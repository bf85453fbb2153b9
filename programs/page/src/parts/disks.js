// The disks that one host reaches, with old copies and detached disks.
import { html, useState } from '../html.js';
import { path, request } from '../http.js';
import { bytes, sentence } from '../format.js';
import { may } from '../session.js';
import { Ask, ferry } from './ask.js';
import { Card, Loading, Problem, Table } from './ui.js';
import { useAnswer } from './use.js';

const FIRST_ROWS = 20;

function removalText({ made_by, state, moved_to }) {
    if (made_by === 'user') return 'ferry didn’t create this file, so it won’t be deleted. Only the record of which machine owned it will be removed.';
    return state === 'old' && moved_to ? `The newer copy on ${moved_to} will be kept.` : 'This may be the only copy of the disk’s data.';
}

const remove = (host, disk, read) => ({
    title: `Remove ${disk.path} from ${host}?`,
    text: removalText(disk),
    verb: 'Remove',
    danger: true,
    command: () => ferry('disk', 'rm', disk.path, '--cluster', '--host', host),
    run: () => request('POST', path('hosts', host, 'remove-disk'), { path: disk.path }).finally(read),
});

const outdate = (host, disk, read) => ({
    title: `Mark ${disk.path} on ${host} as outdated?`,
    text: `Any changes in this copy will be lost when the machine migrates back from ${disk.moved_to}.`,
    verb: 'Mark outdated',
    danger: true,
    command: () => ferry('disk', 'outdate', disk.path, '--host', host),
    run: () => request('POST', path('hosts', host, 'outdate-disk'), { path: disk.path }).finally(read),
});

// A browser would store each hole of a sparse disk, and can't write qcow2. So the page only gives the command.
const exportDisk = ({ name }) => ({
    title: `Export ${name}`,
    text: 'Run this command on the computer where you want to save the disk. Stop the machine first, or add --snapshot NAME.',
    secret: ferry('disk', 'export', name, `${name.replaceAll('/', '-')}.qcow2`),
});

const isInDoubt = ({ state, moved_to, snapshots }) => Boolean(moved_to) && !snapshots && ['diverged', 'unknown'].includes(state);

const prune = (host, read) => ({
    title: `Delete old disk copies on ${host}?`,
    text: 'Machines that later migrate back to this host will need a full disk transfer. Detached and diverged disks will be kept.',
    verb: 'Delete',
    danger: true,
    fields: [{ key: 'old', label: 'Include old copies that belong to snapshots or stopped machines', initial: false }],
    command: ({ old }) => ferry('prune', 'disks', '--cluster', '--host', host, old && '--old'),
    run: async (values) => {
        const { problems } = await request('POST', path('hosts', host, 'prune-disks'), values).finally(read);
        if (problems.length) throw new Error(problems[0]);
    },
});

// Disks that need a decision come first.
const urgency = ({ problem, state }) => (problem ? 2 : Number(state !== 'current'));

export function Disks({ host }) {
    const { answer, error, read } = useAnswer(path('hosts', host, 'disks'));
    const [limit, setLimit] = useState(FIRST_ROWS);
    const disks = [...(answer?.disks || [])].sort((a, b) => urgency(b) - urgency(a));
    const row = (disk) => [
        html`${disk.name}${disk.name !== disk.path && html`<p class="hint">${disk.path}</p>`}`,
        html`${disk.state}${disk.moved_to && html`<p class="hint">moved to ${disk.moved_to}</p>`}${disk.problem && html`<p class="what bad">${sentence(disk.problem)}</p>`}`,
        disk.size_bytes ? `${bytes(disk.stored_bytes)} of ${bytes(disk.size_bytes)}` : '–',
        disk.used_by.join(', ') || '–',
        html`<div class="row-actions">
            ${may('operator') && disk.state === 'current' && html`<${Ask} class="quiet" label=${`Export ${disk.name}`} dialog=${() => exportDisk(disk)}>Export<//>`}
            ${may('operator') && isInDoubt(disk) && html`<${Ask} class="quiet" label=${`Mark outdated: ${disk.path}`} dialog=${() => outdate(host, disk, read)}>Mark outdated<//>`}
            ${may('operator') && !disk.used_by.length && html`<${Ask} class="quiet" label=${`Remove ${disk.path}`} dialog=${() => remove(host, disk, read)}>Remove<//>`}
        </div>`,
    ];
    return html`<${Card} title="Disks" actions=${may('operator') && html`<${Ask} dialog=${() => prune(host, read)}>Delete old copies<//>`}>
        ${error && html`<${Problem} error=${error} again=${read} />`} ${!answer && !error && html`<${Loading} />`}
        ${answer?.problems.map((problem) => html`<p class="what bad">${sentence(problem)}</p>`)}
        ${answer && html`<${Table} label="List of disks" columns=${['Disk', 'State', 'Allocated', 'Used by', '']} rows=${disks.slice(0, limit).map(row)} none="This host has no disks." />`}
        ${disks.length > limit && html`<button type="button" class="quiet" onClick=${() => setLimit(Infinity)}>Show all ${disks.length} disks</button>`}
    <//>`;
}
