// The images that hosts have, and from whom each host gets them.
import { html, useState } from '../html.js';
import { path, request } from '../http.js';
import { bytes, many, rate } from '../format.js';
import { may } from '../session.js';
import { Ask, ferry, isFilled } from '../parts/ask.js';
import { Bar, Card, Loading, Page, Problem, Table } from '../parts/ui.js';
import { useAnswer, useRepeated } from '../parts/use.js';

const NAMED = 8; // more hosts are only counted
const REFRESH_MS = 2000;
const ROLES = { seed: 'has it', leecher: 'receives it', waiting: 'waits' };
const STATES = { choked: 'busy with others', failed: 'doesn’t answer', dropped: 'sent a wrong piece' };

const nameOf = ({ name, digest }) => name || digest.slice(0, 12);
const hostsText = (names) => (names.length > NAMED ? many(names.length, 'host') : names.join(', '));

const spread = (name, read) => ({
    title: 'Bring an image to the hosts',
    text: 'If no host has it, one of them downloads it. The others get it from each other.',
    verb: 'Spread',
    fields: [
        { key: 'name', label: 'Image', initial: name, placeholder: 'debian:12', check: isFilled },
        { key: 'label', label: 'Only hosts with this label', placeholder: 'rack=1' },
    ],
    command: (values) => ferry('image', 'spread', values.name, values.label && ['--host-label', values.label]),
    run: (values) => request('POST', path('images', values.name, 'spread'), values.label ? { host_labels: [values.label] } : {}).then(read),
});

// `sha256sum` prints only the digits.
const checksumOf = (text) => (/^[0-9a-f]+$/i.test(text) ? `sha${text.length * 4}:${text}` : text);

const importImage = (read) => ({
    title: 'Import an image',
    text: 'A host downloads the disk, checks it and converts it. Tenants can then use it, too.',
    verb: 'Import',
    fields: [
        { key: 'name', label: 'Name', placeholder: 'mine:1', check: isFilled },
        { key: 'url', label: 'Address', placeholder: 'https://example.org/disk.qcow2', check: isFilled },
        { key: 'checksum', label: 'Checksum', hint: 'The SHA-256 or SHA-512 of the file.', check: isFilled },
    ],
    command: ({ name, url, checksum }) => ferry('cluster', 'api', 'image.import', `name=${name}`, `url=${url}`, `checksum=${checksumOf(checksum)}`),
    run: ({ name, url, checksum }) => request('POST', path('images', name, 'import'), { url, checksum: checksumOf(checksum) }).then(read),
});

const remove = (image, read) => ({
    title: `Remove ${nameOf(image)} from all hosts?`,
    text: 'Machines keep their disks. An image that was imported can’t be downloaded again.',
    verb: 'Remove',
    danger: true,
    command: () => ferry('image', 'rm', nameOf(image), '--cluster'),
    run: () => request('POST', path('images', image.digest, 'remove'), {}).then(read),
});

const faultText = ({ host, kind, text }) => (kind === 'dropped' ? `${host} got wrong pieces from ${text}.` : `${host}: ${text}`);
const sourceText = ({ host, state, bytes: sent }) => `${host} ${bytes(sent)}${STATES[state] ? ` (${STATES[state]})` : ''}`;

function Peers({ image }) {
    const busy = image.pending.length > 0;
    const { answer, error, read } = useAnswer(path('images', image.digest, 'peers'), [busy]);
    useRepeated(async () => busy && read(), REFRESH_MS, [busy]);
    const row = ({ host, role, pieces, duration_ms, sources, error: silence }) => [
        host,
        html`${ROLES[role]}<${Bar} calm value=${pieces} max=${answer.pieces} label=${`Pieces on ${host}`} />`,
        duration_ms ? rate((sources.reduce((sum, source) => sum + source.bytes, 0) * 1000) / duration_ms) : '–',
        silence || sources.map(sourceText).join(', ') || '–',
    ];
    return html`<${Card} title=${`Who sends ${nameOf(image)} to whom`}>
        ${error && html`<${Problem} error=${error} again=${read} />`} ${!answer && !error && html`<${Loading} />`}
        ${answer && html`<${Table} label="List of peers" columns=${['Host', 'Pieces', 'Rate', 'From']} rows=${answer.peers.map(row)} none="No host has it." />`}
    <//>`;
}

export function Images() {
    const { answer, error, read } = useAnswer('/v1/image-copies');
    const [opened, setOpened] = useState(null); // a digest
    const busy = Boolean(answer?.images.some(({ pending }) => pending.length));
    useRepeated(async () => busy && read(), REFRESH_MS, [busy]);
    const shown = answer?.images.find(({ digest }) => digest === opened);
    const row = (image) => [
        nameOf(image),
        image.size ? bytes(image.size) : '–',
        html`${hostsText(image.holders) || '–'} ${image.pending.length > 0 && html`<p class="hint">Under way on ${hostsText(image.pending)}</p>`}
            ${image.faults.slice(0, NAMED).map((fault) => html`<p class="what bad">${faultText(fault)}</p>`)}`,
        html`<div class="row-actions">
            <button type="button" class="quiet" aria-label=${`Peers of ${nameOf(image)}`} onClick=${() => setOpened(image.digest)}>Peers</button>
            ${may('operator') &&
            html`<${Ask} class="quiet" label=${`Spread ${nameOf(image)}`} dialog=${() => spread(nameOf(image), read)}>Spread<//>
                <${Ask} class="quiet" label=${`Remove ${nameOf(image)}`} dialog=${() => remove(image, read)}>Remove<//>`}
        </div>`,
    ];
    return html`<${Page} title="Images" note=${html`Hosts get them from each other. <code>ferry image import</code> on any host adds a file of your own.`}
        actions=${may('operator') && html`<${Ask} dialog=${() => importImage(read)}>Import an image<//>
            <${Ask} class="main" dialog=${() => spread('', read)}>Get an image<//>`}>
        ${error && html`<${Problem} error=${error} again=${read} />`} ${!answer && !error && html`<${Loading} />`}
        <div class="cards">
            ${answer && html`<${Card}><${Table} label="List of images" columns=${['Image', 'Size', 'Hosts', '']} rows=${answer.images.map(row)} none="No host has an image yet." /><//>`}
            ${shown && html`<${Peers} key=${opened} image=${shown} />`}
        </div>
    <//>`;
}
