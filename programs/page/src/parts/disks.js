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
    if (made_by === 'user') return 'The file stays, because ferry has not made it. ferry only forgets whose disk it was.';
    return state === 'old' && moved_to ? `The newer copy on ${moved_to} stays.` : 'This file may be the only copy of its data.';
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
    title: `Declare ${disk.path} on ${host} to be old?`,
    text: `What was changed in this copy is lost when the machine returns from ${disk.moved_to}.`,
    verb: 'Outdate',
    danger: true,
    command: () => ferry('disk', 'outdate', disk.path, '--host', host),
    run: () => request('POST', path('hosts', host, 'outdate-disk'), { path: disk.path }).finally(read),
});

// A browser would store each hole of a sparse disk, and can't write qcow2. So the page only gives the command.
const exportDisk = ({ name }) => ({
    title: `Export ${name}`,
    text: 'This command copies the disk to the computer on which you run it. Stop the machine first, or add --snapshot NAME.',
    secret: ferry('disk', 'export', name, `${name.replaceAll('/', '-')}.qcow2`),
});

const isInDoubt = ({ state, moved_to, snapshots }) => Boolean(moved_to) && !snapshots && ['diverged', 'unknown'].includes(state);

const prune = (host, read) => ({
    title: `Delete the old copies on ${host}?`,
    text: 'Detached and diverged disks stay. A machine that returns to this host then has to send its whole disks.',
    verb: 'Delete',
    danger: true,
    fields: [{ key: 'old', label: 'Also those of snapshots and stopped machines', initial: false }],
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
        html`${disk.state}${disk.moved_to && html`<p class="hint">the disk is on ${disk.moved_to}</p>`}${disk.problem && html`<p class="what bad">${sentence(disk.problem)}</p>`}`,
        disk.size_bytes ? `${bytes(disk.stored_bytes)} of ${bytes(disk.size_bytes)}` : '–',
        disk.used_by.join(', ') || '–',
        html`<div class="row-actions">
            ${may('operator') && disk.state === 'current' && html`<${Ask} class="quiet" label=${`Export ${disk.name}`} dialog=${() => exportDisk(disk)}>Export<//>`}
            ${may('operator') && isInDoubt(disk) && html`<${Ask} class="quiet" label=${`Outdate ${disk.path}`} dialog=${() => outdate(host, disk, read)}>Outdate<//>`}
            ${may('operator') && !disk.used_by.length && html`<${Ask} class="quiet" label=${`Remove ${disk.path}`} dialog=${() => remove(host, disk, read)}>Remove<//>`}
        </div>`,
    ];
    return html`<${Card} title="Disks" actions=${may('operator') && html`<${Ask} dialog=${() => prune(host, read)}>Delete old copies<//>`}>
        ${error && html`<${Problem} error=${error} again=${read} />`} ${!answer && !error && html`<${Loading} />`}
        ${answer?.problems.map((problem) => html`<p class="what bad">${sentence(problem)}</p>`)}
        ${answer && html`<${Table} label="List of disks" columns=${['Disk', 'State', 'Stored', 'Used by', '']} rows=${disks.slice(0, limit).map(row)} none="This host has no disks." />`}
        ${disks.length > limit && html`<button type="button" class="quiet" onClick=${() => setLimit(Infinity)}>Show all ${disks.length} disks</button>`}
    <//>`;
}
