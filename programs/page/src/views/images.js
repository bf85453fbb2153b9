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
const ROLES = { seed: 'complete', leecher: 'downloading', waiting: 'waiting' };
const STATES = { choked: 'serving other peers', failed: 'not responding', dropped: 'sent a corrupt piece' };

const nameOf = ({ name, digest }) => name || digest.slice(0, 12);
const hostsText = (names) => (names.length > NAMED ? many(names.length, 'host') : names.join(', '));

const spread = (name, read) => ({
    title: 'Spread an image across hosts',
    text: 'Hosts copy the image from each other. If none of them has it yet, one host downloads it first.',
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
    text: 'One host will download, verify and convert the image. Imported images are also available to tenants.',
    verb: 'Import',
    fields: [
        { key: 'name', label: 'Name', placeholder: 'mine:1', check: isFilled },
        { key: 'url', label: 'URL', placeholder: 'https://example.org/disk.qcow2', check: isFilled },
        { key: 'checksum', label: 'Checksum', hint: 'The file’s SHA-256 or SHA-512 hash.', check: isFilled },
    ],
    command: ({ name, url, checksum }) => ferry('cluster', 'api', 'image.import', `name=${name}`, `url=${url}`, `checksum=${checksumOf(checksum)}`),
    run: ({ name, url, checksum }) => request('POST', path('images', name, 'import'), { url, checksum: checksumOf(checksum) }).then(read),
});

const remove = (image, read) => ({
    title: `Remove ${nameOf(image)} from all hosts?`,
    text: 'Existing machines will keep their disks. Imported images can’t be downloaded again.',
    verb: 'Remove',
    danger: true,
    command: () => ferry('image', 'rm', nameOf(image), '--cluster'),
    run: () => request('POST', path('images', image.digest, 'remove'), {}).then(read),
});

const faultText = ({ host, kind, text }) => (kind === 'dropped' ? `${host} received corrupt pieces from ${text}.` : `${host}: ${text}`);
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
    return html`<${Card} title=${`Peers for ${nameOf(image)}`}>
        ${error && html`<${Problem} error=${error} again=${read} />`} ${!answer && !error && html`<${Loading} />`}
        ${answer && html`<${Table} label="List of peers" columns=${['Host', 'Pieces', 'Rate', 'Sources']} rows=${answer.peers.map(row)} none="No hosts have this image." />`}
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
        html`${hostsText(image.holders) || '–'} ${image.pending.length > 0 && html`<p class="hint">Downloading to ${hostsText(image.pending)}</p>`}
            ${image.faults.slice(0, NAMED).map((fault) => html`<p class="what bad">${faultText(fault)}</p>`)}`,
        html`<div class="row-actions">
            <button type="button" class="quiet" aria-label=${`Peers for ${nameOf(image)}`} onClick=${() => setOpened(image.digest)}>Peers</button>
            ${may('operator') &&
            html`<${Ask} class="quiet" label=${`Spread ${nameOf(image)}`} dialog=${() => spread(nameOf(image), read)}>Spread<//>
                <${Ask} class="quiet" label=${`Remove ${nameOf(image)}`} dialog=${() => remove(image, read)}>Remove<//>`}
        </div>`,
    ];
    return html`<${Page} title="Images" note=${html`Hosts share images peer to peer. To add a local file, run <code>ferry image import</code> on any host.`}
        actions=${may('operator') && html`<${Ask} dialog=${() => importImage(read)}>Import image<//>
            <${Ask} class="main" dialog=${() => spread('', read)}>Spread image<//>`}>
        ${error && html`<${Problem} error=${error} again=${read} />`} ${!answer && !error && html`<${Loading} />`}
        <div class="cards">
            ${answer && html`<${Card}><${Table} label="List of images" columns=${['Image', 'Size', 'Hosts', '']} rows=${answer.images.map(row)} none="No images yet." /><//>`}
            ${shown && html`<${Peers} key=${opened} image=${shown} />`}
        </div>
    <//>`;
}
