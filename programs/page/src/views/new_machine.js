// A name, an image and a size are enough. Everything else has a default.
import { html, useMemo, useState } from '../html.js';
import { request } from '../http.js';
import { hosts, machines, refreshSoon } from '../live.js';
import { bytes, many, parseSize, sizeText } from '../format.js';
import { to, toMachine, useRoute } from '../router.js';
import { session } from '../session.js';
import { useTopic } from '../topic.js';
import { CPUS, Command, Input, SIZE, ferry, isFilled, isName, orEmpty } from '../parts/ask.js';
import { freeMemory, networksOf, poolText, poolsOf } from '../parts/capacity.js';
import { NAME } from '../parts/names.js';
import { Icon, Loading, Page, Problem } from '../parts/ui.js';
import { useAnswer } from '../parts/use.js';

const GIB = 2 ** 30;
const SIZES = [
    { name: 'Small', cpus: 1, memory: GIB },
    { name: 'Medium', cpus: 2, memory: 4 * GIB },
    { name: 'Large', cpus: 4, memory: 8 * GIB },
];

const INSTALLER_DISK = '20G';

const randomDigits = (size) => [...crypto.getRandomValues(new Uint8Array(size))].map((byte) => byte.toString(16).padStart(2, '0')).join('');

// "web" becomes "web-2" if there is a "web" already.
function freeName(image, all) {
    const base = (image || 'machine').replace(/[^a-z0-9].*$/, '');
    const used = new Set(all.map((machine) => machine.name));
    let name = base;
    for (let i = 2; used.has(name); i++) name = `${base}-${i}`;
    return name;
}

function Size({ value, set }) {
    return html`<fieldset class="sizes">
        <legend>Size</legend>
        ${SIZES.map(
            (size) => html`<label key=${size.name}>
                <input type="radio" name="size" checked=${value === size.name} onChange=${() => set(size)} />
                <span><strong>${size.name}</strong>${many(size.cpus, 'vCPU')}, ${bytes(size.memory)}</span>
            </label>`,
        )}
    </fieldset>`;
}

// ---- the fields, as those of dialogs (ask.js) ----

// A machine without an image starts from an installer. Its disk needs a pool that the page knows.
const firstFields = (images, up, { image }) =>
    [
        { key: 'name', label: 'Name', check: isName },
        {
            key: 'image',
            label: 'Image',
            hint: images.find(({ name }) => name === image)?.title,
            options: [...images.map(({ name }) => [name, name]), ...(poolsOf(up).length ? [['', 'None (install from ISO)']] : [])],
        },
        !image && { key: 'iso', label: 'ISO file', hint: 'POOL:FILE, or an allowed host path. The file must already exist.', check: isFilled },
    ].filter(Boolean);

// Questions that have only one answer aren't asked. People of a tenant see no hosts, and so no pools. `networks` are their own.
function mainFields(up, tenants, networks, { image }) {
    const pools = poolsOf(up);
    return [
        pools.length > 1 && { key: 'pool', label: 'Storage pool', options: pools.map((pool) => [pool.name, poolText(pool)]) },
        { key: 'net', label: 'Network', options: [['', 'User mode (shares the host’s IP)'], ...networksOf(up), ...networks.map(({ name }) => [name, name]), ['none', 'None']] },
        tenants.length > 0 && { key: 'tenant', label: 'Owner', hint: 'This can’t be changed later.', options: [['', 'Cluster (no tenant)'], ...tenants.map(({ name }) => [name, `Tenant: ${name}`])] },
        image && { key: 'key', label: 'SSH key', lines: 2, hint: 'Paste a public key, such as the contents of ~/.ssh/id_ed25519.pub. Without a key, you can log in on the console with no password.' },
    ].filter(Boolean);
}

const moreFields = (up, form) =>
    [
        { key: 'cpus', label: 'vCPUs', ...CPUS },
        { key: 'memory', label: 'Memory', ...SIZE, check: (text) => !(parseSize(text) >= 16 * 2 ** 20) && 'Enter a size of at least 16M, such as 2G.' },
        { key: 'disk', label: 'Disk size', hint: form.image ? 'For example, 20G. Defaults to 10G, or more if the image requires it.' : `Defaults to ${INSTALLER_DISK}.`, check: orEmpty(SIZE.check) },
        session.value.tenant && { key: 'pool', label: 'Storage pool', hint: 'Required only if the cluster has multiple pools. Ask your operator which one to use.' },
        form.image && { key: 'user', label: 'User', hint: 'The account you’ll log in with.', check: isFilled },
        up.length > 0 && { key: 'host', label: 'Host', options: [['', 'Automatic'], ...up.map(({ name }) => [name, `${name} only`])] },
        form.image && { key: 'screen', label: 'Screen', options: [['', 'None (serial console only)'], ['yes', 'Screen, keyboard and mouse']] },
        form.image && !session.value.tenant && { key: 'kernel', label: 'Kernel', hint: 'The file must exist on every host. Leave blank to boot the kernel on the disk.' },
        form.image && form.kernel && { key: 'append', label: 'Kernel parameters' },
        { key: 'ha', label: 'On host failure', options: [['yes', 'Restart on another host'], ['no', 'Wait for an operator']] },
    ].filter(Boolean);

function Shortage({ up, form }) {
    const possible = up.filter(({ name }) => !form.host || name === form.host);
    const most = Math.max(...possible.map(freeMemory));
    const short = possible.length > 0 && parseSize(form.memory) > most;
    return html`<div role="status" class="shortage">
        ${short && html`<div class="callout warn"><${Icon} name="wait" /><p>No host has enough free memory (at most ${bytes(most)} available). The machine won’t start until more is freed.</p></div>`}
    </div>`;
}

// ---- the request ----

const size = ({ name, cpus, memory }) => ({ size: name, cpus: String(cpus), memory: `${memory / GIB}G` });

// The same key serves for the next machine. It is public, so the browser may keep it.
const KEY = 'ssh-key';
const recentKey = () => localStorage.getItem(KEY) || '';

function focusFirstError() {
    const field = document.querySelector('[aria-invalid]');
    field?.closest('details')?.setAttribute('open', '');
    field?.focus();
}

const netOf = ({ net }) => (['', 'none'].includes(net) ? { kind: net || 'user' } : { kind: 'named', network: net });

// What a request and a command need for a machine from an image: {params, description, options}.
function fromImage(form) {
    const keys = form.key.split('\n').map((line) => line.trim()).filter(Boolean);
    return {
        params: {
            image: form.image,
            user: form.user,
            ...(form.disk && { disk_size: parseSize(form.disk) }),
            ...(keys.length && { ssh_keys: keys }),
            ...(form.pool && { pool: form.pool }),
        },
        description: {
            ...(form.net && { nets: [netOf(form)] }),
            ...(form.screen && { screen: true }),
            ...(form.kernel && { kernel: form.kernel, append: form.append }),
        },
        options: [
            ['--image', form.image, '--user', form.user || 'USER'],
            form.pool && ['--pool', form.pool],
            form.disk && ['--disk-size', sizeText(parseSize(form.disk))],
            keys.length > 0 && ['--ssh-key', 'KEY.pub'],
            form.net && ['--net', form.net],
            form.screen && '--screen',
            form.kernel && ['--kernel', form.kernel],
            form.kernel && form.append && ['--append', form.append],
        ],
    };
}

// The installer comes after the disk, so it only starts while that is empty. The disk's name is as `ferry vm create`
// would choose it: then it is deleted with the machine.
function fromInstaller(form, up) {
    const pool = form.pool || poolsOf(up)[0]?.name;
    const disk = parseSize(form.disk || INSTALLER_DISK);
    const disks = [{ id: 'disk0', path: `${pool}:${form.name}-${form.id.slice(-8)}`, size: disk }, { id: 'disk1', path: form.iso.trim(), read_only: true }];
    return {
        description: { disks, nets: [netOf(form)], screen: true, guest_agent: true },
        options: ['--disk', `${pool}:${sizeText(disk)}`, '--disk', `${(form.iso.trim() || 'FILE').replaceAll(',', ',,')},ro`, '--net', form.net || 'user', '--screen'],
    };
}

async function create(form, { params, description }) {
    localStorage.setItem(KEY, form.key.trim());
    const made = await request('POST', '/v1/machines', {
        name: form.name,
        ...params,
        description: { cpus: Number(form.cpus), memory: parseSize(form.memory), ...description },
        ...(form.tenant && { tenant: form.tenant }),
        ...(form.host && { host: form.host }),
        ha: form.ha === 'yes',
        request: `page-${form.id}`, // if the answer gets lost, a second try makes no second machine
    });
    refreshSoon();
    return made;
}

const commandOf = (form, { options }) =>
    ferry('vm', 'create', form.name || 'NAME', options, '--cpus', form.cpus, '--memory', sizeText(parseSize(form.memory)), [
        form.tenant && ['--tenant', form.tenant],
        form.host && ['--host', form.host],
        form.ha === 'no' && '--no-ha',
    ]);

function Form({ images, tenants, networks }) {
    const all = useTopic(machines) || [];
    const up = (useTopic(hosts) || []).filter((host) => host.state === 'alive');
    const linked = useRoute().search.get('tenant'); // anybody can send a link
    const tenant = linked && NAME.test(linked) ? linked : '';
    const [typed, setTyped] = useState({ ...size(SIZES[0]), image: images[0]?.name || '', tenant, user: 'root', key: recentKey(), ha: 'yes', iso: '', disk: '', host: '', net: '', screen: '', kernel: '', append: '', id: randomDigits(12) });
    const [errors, setErrors] = useState({});
    const [busy, setBusy] = useState(false);
    const main = mainFields(up, tenants, networks, typed);
    const name = useMemo(() => freeName(typed.image, all), [typed.image, all.length]);
    const form = { name, pool: main.find(({ key }) => key === 'pool')?.options[0][0] || '', ...typed };
    const first = firstFields(images, up, form);
    const more = moreFields(up, form);
    const source = form.image ? fromImage(form) : fromInstaller(form, up);
    const change = (values) => {
        setTyped({ ...typed, ...(('cpus' in values || 'memory' in values) && { size: '' }), ...values });
        setErrors({});
    };
    const inputs = (fields) => fields.map((field) => html`<${Input} key=${field.key} field=${field} value=${form[field.key]} error=${errors[field.key]} set=${(value) => change({ [field.key]: value })} />`);
    const submit = async (event) => {
        event.preventDefault();
        if (busy) return;
        const found = Object.fromEntries([...first, ...main, ...more].map(({ key, check }) => [key, check?.(form[key])]));
        setErrors(found);
        if (Object.values(found).some(Boolean)) return void setTimeout(focusFirstError);
        setBusy(true);
        try {
            location.hash = toMachine(await create(form, source), ...(form.image ? [] : ['screen']));
        } catch (problem) {
            setErrors({ all: problem });
            setBusy(false);
        }
    };
    // The form is higher than most windows, so its answers are beside its button.
    return html`<form class="card form" novalidate onSubmit=${submit}>
        ${inputs(first)}
        <${Size} value=${form.size} set=${(one) => change(size(one))} />
        ${inputs(main)}
        <details><summary>More options</summary>${inputs(more)}</details>
        <${Command} of=${commandOf(form, source)} />
        <${Shortage} up=${up} form=${form} />
        ${errors.all && html`<${Problem} error=${errors.all} />`}
        <div class="row-of-buttons">
            <button class="main" aria-busy=${busy}>Create</button>
            <a class="button" href=${to('machines')}>Cancel</a>
            <p class="hint" role="status">${busy && form.image && `Looking up ${form.image}…`}</p>
        </div>
    </form>`;
}

export function NewMachine() {
    const { answer, error, read } = useAnswer('/v1/images');
    const { answer: owners } = useAnswer(session.value.tenant ? null : '/v1/tenants');
    const { answer: own } = useAnswer(session.value.tenant ? '/v1/networks' : null);
    let view = html`<${Loading} />`;
    if (error) view = html`<${Problem} error=${error} again=${read} />`;
    else if (answer) view = html`<${Form} images=${answer.images} tenants=${owners?.tenants || []} networks=${own?.networks || []} />`;
    return html`<${Page} title="New machine">${view}<//>`;
}
