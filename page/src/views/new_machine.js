// Three fields are enough. Everything else has a default.
import { html, useMemo, useState } from '../html.js';
import { request } from '../http.js';
import { hosts, machines, refreshSoon } from '../live.js';
import { bytes, parseSize, sizeText } from '../format.js';
import { go, to } from '../router.js';
import { useTopic } from '../topic.js';
import { Command, ferry } from '../parts/ask.js';
import { NAME } from '../parts/names.js';
import { Field, Loading, Page, Problem } from '../parts/ui.js';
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
                <span><strong>${size.name}</strong>${size.cpus} vCPU${size.cpus > 1 ? 's' : ''}, ${bytes(size.memory)}</span>
            </label>`,
        )}
    </fieldset>`;
}

function More({ form, change, errors }) {
    const all = (useTopic(hosts) || []).filter((host) => host.state === 'alive');
    const input = (key) => (event) => change({ [key]: event.target.value });
    return html`<details>
        <summary>More options</summary>
        <div class="pair">
            <${Field} label="vCPUs" error=${errors.cpus}>
                ${(field) => html`<input ...${field} inputmode="numeric" value=${form.cpus} onInput=${input('cpus')} />`}
            <//>
            <${Field} label="Memory" error=${errors.memory}>
                ${(field) => html`<input ...${field} value=${form.memory} onInput=${input('memory')} />`}
            <//>
        </div>
        <${Field} label="Disk" hint="For example 20G. Empty: 10G, or more if the image needs it." error=${errors.disk}>
            ${(field) => html`<input ...${field} value=${form.disk} onInput=${input('disk')} />`}
        <//>
        <${Field} label="SSH key" hint="The public key with which you log in, such as ~/.ssh/id_ed25519.pub">
            ${(field) => html`<textarea ...${field} rows="3" spellcheck="false" value=${form.key} onInput=${input('key')}></textarea>`}
        <//>
        ${all.length > 0 &&
        html`<${Field} label="Host">
            ${(field) => html`<select ...${field} value=${form.host} onChange=${input('host')}>
                <option value="">the best one</option>
                ${all.map((host) => html`<option value=${host.name}>only ${host.name}</option>`)}
            </select>`}
        <//>`}
        <${Field} label="Network">
            ${(field) => html`<select ...${field} value=${form.net} onChange=${input('net')}>
                <option value="">shares the address of its host</option>
                <option value="none">none</option>
            </select>`}
        <//>
        <${Field} label="Screen">
            ${(field) => html`<select ...${field} value=${form.screen} onChange=${input('screen')}>
                <option value="">none, only the console</option>
                <option value="yes">with keyboard and pointer</option>
            </select>`}
        <//>
        <${Field} label="Kernel" hint="A file that all hosts have. Empty: the one on the disk.">
            ${(field) => html`<input ...${field} spellcheck="false" value=${form.kernel} onInput=${input('kernel')} />`}
        <//>
        ${form.kernel &&
        html`<${Field} label="Kernel options">
            ${(field) => html`<input ...${field} spellcheck="false" value=${form.append} onInput=${input('append')} />`}
        <//>`}
        <${Field} label="If its host is lost">
            ${(field) => html`<select ...${field} value=${form.ha} onChange=${input('ha')}>
                <option value="yes">it starts on another host</option>
                <option value="no">it waits for an operator</option>
            </select>`}
        <//>
    </details>`;
}

function check(form) {
    const errors = {};
    if (!NAME.test(form.name)) errors.name = 'A name has up to 40 small letters, digits, dots, hyphens and underscores, and begins with a letter or digit.';
    if (!/^\d+$/.test(form.cpus) || form.cpus < 1 || form.cpus > 64) errors.cpus = 'From 1 to 64.';
    if (!(parseSize(form.memory) >= 16 * 2 ** 20)) errors.memory = 'A size such as 2G, at least 16M.';
    if (form.disk && !parseSize(form.disk)) errors.disk = 'A size such as 20G.';
    return errors;
}

const size = ({ name, cpus, memory }) => ({ size: name, cpus: String(cpus), memory: `${memory / GIB}G` });

// The same key serves for the next machine. It is public, so the browser may keep it.
const KEY = 'ssh-key';
const recentKey = () => localStorage.getItem(KEY) || '';

const focusFirstError = () => setTimeout(() => document.querySelector('[aria-invalid]')?.focus());

async function create(form) {
    const keys = form.key.split('\n').map((line) => line.trim()).filter(Boolean);
    localStorage.setItem(KEY, form.key.trim());
    await request('POST', '/v1/machines', {
        name: form.name,
        image: form.image,
        description: {
            cpus: Number(form.cpus),
            memory: parseSize(form.memory),
            ...(form.net && { nets: [{ kind: form.net }] }),
            ...(form.screen && { screen: true }),
            ...(form.kernel && { kernel: form.kernel, append: form.append }),
        },
        ...(form.disk && { disk_size: parseSize(form.disk) }),
        ...(keys.length && { ssh_keys: keys }),
        ...(form.host && { host: form.host }),
        ha: form.ha === 'yes',
        request: form.id, // if the answer gets lost, a second try makes no second machine
    });
    refreshSoon();
}

const commandOf = (form) =>
    ferry('vm', 'create', form.name || 'NAME', '--image', form.image, '--cpus', form.cpus, '--memory', sizeText(parseSize(form.memory)), [
        form.disk && ['--disk-size', sizeText(parseSize(form.disk))],
        form.key && ['--ssh-key', 'KEY.pub'],
        form.host && ['--host', form.host],
        form.net && ['--net', form.net],
        form.screen && ['--screen'],
        form.kernel && ['--kernel', form.kernel],
        form.kernel && form.append && ['--append', form.append],
        form.ha === 'no' && '--no-ha',
    ]);

export function NewMachine() {
    const { answer: images, error, read } = useAnswer('/v1/images');
    const all = useTopic(machines) || [];
    const [form, setForm] = useState({ ...size(SIZES[0]), image: '', name: null, disk: '', key: recentKey(), host: '', ha: 'yes', net: '', screen: '', kernel: '', append: '', id: request_id() });
    const [errors, setErrors] = useState({});
    const [busy, setBusy] = useState(false);
    const list = images?.images || [];
    const image = form.image || list[0]?.name || '';
    const suggested = useMemo(() => freeName(image, all), [image, all.length]);
    const name = form.name ?? suggested;
    const change = (values) => {
        setForm({ ...form, ...values });
        setErrors({});
    };
    const submit = async (event) => {
        event.preventDefault();
        if (busy) return;
        const found = check({ ...form, name });
        setErrors(found);
        if (Object.keys(found).length) return void focusFirstError();
        setBusy(true);
        try {
            await create({ ...form, name, image });
            go('machines', name);
        } catch (problem) {
            setErrors({ all: problem });
            setBusy(false);
        }
    };
    if (error) return html`<${Page} title="New machine"><${Problem} error=${error} again=${read} /><//>`;
    if (!images) return html`<${Page} title="New machine"><${Loading} /><//>`;
    return html`<${Page} title="New machine">
        <form class="card form" novalidate onSubmit=${submit}>
            ${errors.all && html`<${Problem} error=${errors.all} />`}
            <${Field} label="Name" error=${errors.name}>
                ${(field) => html`<input ...${field} required autocomplete="off" spellcheck="false" maxlength="40" value=${name} onInput=${(event) => change({ name: event.target.value })} />`}
            <//>
            <${Field} label="Image" hint=${list.find((one) => one.name === image)?.title}>
                ${(field) => html`<select ...${field} value=${image} onChange=${(event) => change({ image: event.target.value })}>
                    ${list.map((one) => html`<option value=${one.name}>${one.name}</option>`)}
                </select>`}
            <//>
            <${Size} value=${form.size} set=${(one) => change(size(one))} />
            <${More} form=${form} change=${(values) => change({ ...values, size: 'cpus' in values || 'memory' in values ? '' : form.size })} errors=${errors} />
            <${Command} of=${commandOf({ ...form, name, image })} />
            <div class="row-of-buttons">
                <button class="main" aria-busy=${busy}>Create</button>
                <a class="button" href=${to('machines')}>Cancel</a>
            </div>
        </form>
    <//>`;
}
