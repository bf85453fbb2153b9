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
import { Icon, Loading, Page, Problem } from '../parts/ui.js';
import { useAnswer } from '../parts/use.js';

const GIB = 2 ** 30;
const SIZES = [
    { name: 'Small', cpus: 1, memory: GIB },
    { name: 'Medium', cpus: 2, memory: 4 * GIB },
    { name: 'Large', cpus: 4, memory: 8 * GIB },
];

const request_id = () => `page-${[...crypto.getRandomValues(new Uint8Array(12))].map((byte) => byte.toString(16).padStart(2, '0')).join('')}`;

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

const firstFields = (images, image) => [
    { key: 'name', label: 'Name', check: isName },
    { key: 'image', label: 'Image', hint: images.find(({ name }) => name === image)?.title, options: images.map(({ name }) => [name, name]) },
];

// Questions that have only one answer aren't asked. People of a tenant see no hosts, and so no pools and networks.
function mainFields(up, tenants) {
    const pools = poolsOf(up);
    return [
        pools.length > 1 && { key: 'pool', label: 'Pool for its disk', options: pools.map((pool) => [pool.name, poolText(pool)]) },
        { key: 'net', label: 'Network', options: [['', 'shares the address of its host'], ...networksOf(up), ['none', 'none']] },
        tenants.length > 0 && { key: 'tenant', label: 'Belongs to', hint: 'This can’t be changed later.', options: [['', 'the cluster itself'], ...tenants.map(({ name }) => [name, `the tenant ${name}`])] },
        { key: 'key', label: 'SSH key', lines: 2, hint: 'A public key, such as ~/.ssh/id_ed25519.pub. Without one you log in on its console, which needs no password.' },
    ].filter(Boolean);
}

const moreFields = (up, form) =>
    [
        { key: 'cpus', label: 'vCPUs', ...CPUS },
        { key: 'memory', label: 'Memory', ...SIZE, check: (text) => !(parseSize(text) >= 16 * 2 ** 20) && 'A size such as 2G, at least 16M.' },
        { key: 'disk', label: 'Disk', hint: 'For example 20G. Empty: 10G, or more if the image needs it.', check: orEmpty(SIZE.check) },
        session.value.tenant && { key: 'pool', label: 'Pool for its disk', hint: 'Only needed if the cluster has several. Its operator knows their names.' },
        { key: 'user', label: 'User', hint: 'Who logs in.', check: isFilled },
        up.length > 0 && { key: 'host', label: 'Host', options: [['', 'the best one'], ...up.map(({ name }) => [name, `only ${name}`])] },
        { key: 'screen', label: 'Screen', options: [['', 'none, only the console'], ['yes', 'with keyboard and pointer']] },
        !session.value.tenant && { key: 'kernel', label: 'Kernel', hint: 'A file that all hosts have. Empty: the one on the disk.' },
        form.kernel && { key: 'append', label: 'Kernel options' },
        { key: 'ha', label: 'If its host is lost', options: [['yes', 'it starts on another host'], ['no', 'it waits for an operator']] },
    ].filter(Boolean);

function Shortage({ up, form }) {
    const possible = up.filter(({ name }) => !form.host || name === form.host);
    const most = Math.max(...possible.map(freeMemory));
    const short = possible.length > 0 && parseSize(form.memory) > most;
    return html`<div role="status" class="shortage">
        ${short && html`<div class="callout warn"><${Icon} name="wait" /><p>This is more memory than a host has free (${bytes(most)}). The machine would wait until there is enough.</p></div>`}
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

async function create(form) {
    const keys = form.key.split('\n').map((line) => line.trim()).filter(Boolean);
    localStorage.setItem(KEY, form.key.trim());
    const made = await request('POST', '/v1/machines', {
        name: form.name,
        image: form.image,
        user: form.user,
        description: {
            cpus: Number(form.cpus),
            memory: parseSize(form.memory),
            ...(form.net && { nets: [form.net === 'none' ? { kind: 'none' } : { kind: 'named', network: form.net }] }),
            ...(form.screen && { screen: true }),
            ...(form.kernel && { kernel: form.kernel, append: form.append }),
        },
        ...(form.disk && { disk_size: parseSize(form.disk) }),
        ...(keys.length && { ssh_keys: keys }),
        ...(form.pool && { pool: form.pool }),
        ...(form.tenant && { tenant: form.tenant }),
        ...(form.host && { host: form.host }),
        ha: form.ha === 'yes',
        request: form.id, // if the answer gets lost, a second try makes no second machine
    });
    refreshSoon();
    return made;
}

const commandOf = (form) =>
    ferry('vm', 'create', form.name || 'NAME', '--image', form.image, '--cpus', form.cpus, '--memory', sizeText(parseSize(form.memory)), '--user', form.user || 'USER', [
        form.pool && ['--pool', form.pool],
        form.tenant && ['--tenant', form.tenant],
        form.disk && ['--disk-size', sizeText(parseSize(form.disk))],
        form.key && ['--ssh-key', 'KEY.pub'],
        form.host && ['--host', form.host],
        form.net && ['--net', form.net],
        form.screen && ['--screen'],
        form.kernel && ['--kernel', form.kernel],
        form.kernel && form.append && ['--append', form.append],
        form.ha === 'no' && '--no-ha',
    ]);

function Form({ images, tenants }) {
    const all = useTopic(machines) || [];
    const up = (useTopic(hosts) || []).filter((host) => host.state === 'alive');
    const tenant = useRoute().search.get('tenant') || '';
    const [typed, setTyped] = useState({ ...size(SIZES[0]), image: images[0]?.name || '', tenant, user: 'root', key: recentKey(), ha: 'yes', disk: '', host: '', net: '', screen: '', kernel: '', append: '', id: request_id() });
    const [errors, setErrors] = useState({});
    const [busy, setBusy] = useState(false);
    const main = mainFields(up, tenants);
    const name = useMemo(() => freeName(typed.image, all), [typed.image, all.length]);
    const form = { name, pool: main.find(({ key }) => key === 'pool')?.options[0][0] || '', ...typed };
    const first = firstFields(images, form.image);
    const more = moreFields(up, form);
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
            location.hash = toMachine(await create(form));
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
        <${Command} of=${commandOf(form)} />
        <${Shortage} up=${up} form=${form} />
        ${errors.all && html`<${Problem} error=${errors.all} />`}
        <div class="row-of-buttons">
            <button class="main" aria-busy=${busy}>Create</button>
            <a class="button" href=${to('machines')}>Cancel</a>
            <p class="hint" role="status">${busy && `Looking up ${form.image} …`}</p>
        </div>
    </form>`;
}

export function NewMachine() {
    const { answer, error, read } = useAnswer('/v1/images');
    const { answer: owners } = useAnswer(session.value.tenant ? null : '/v1/tenants');
    let view = html`<${Loading} />`;
    if (error) view = html`<${Problem} error=${error} again=${read} />`;
    else if (answer) view = html`<${Form} images=${answer.images} tenants=${owners?.tenants || []} />`;
    return html`<${Page} title="New machine">${view}<//>`;
}
