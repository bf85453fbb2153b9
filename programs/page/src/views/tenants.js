// Who shares the cluster, and how much each may use.
import { html } from '../html.js';
import { path, query, request } from '../http.js';
import { bytes, count, parseSize, sizeText } from '../format.js';
import { to } from '../router.js';
import { Ask, ferry, isName, isNumber, orEmpty } from '../parts/ask.js';
import { Bar, Empty, Icon, Loading, Page, Problem } from '../parts/ui.js';
import { useAnswer } from '../parts/use.js';
import { newToken } from './tokens.js';

const QUOTAS = [
    { key: 'machines', title: 'Machines', format: count },
    { key: 'cpus', title: 'vCPUs', format: count },
    { key: 'memory', title: 'Memory', format: bytes, size: true },
    { key: 'disk', title: 'Disk', format: bytes, size: true },
];

function Quota({ title, used = 0, limit, format }) {
    return html`<div>
        <dt>${title}</dt>
        <dd>${format(used)}${limit === undefined ? '' : ` of ${format(limit)}`}</dd>
        ${limit !== undefined && html`<dd><${Bar} value=${used} max=${limit} label=${title} /></dd>`}
    </div>`;
}

const asText = (quota, value) => (value === undefined ? '' : quota.size ? sizeText(value) : String(value));
const asNumber = (quota, text) => (quota.size ? parseSize(text) : Number(text));
const checkOf = (quota) => orEmpty(quota.size ? (text) => Number.isNaN(parseSize(text)) && 'Enter a size such as 16G.' : isNumber);

// "license:sql=4, gpu=1" and back.
const labelsText = (labels = {}) => Object.entries(labels).map(([label, most]) => `${label}=${most}`).join(', ');

function readLabels(text) {
    const labels = {};
    for (const part of text.split(/[,\n]/).map((one) => one.trim()).filter(Boolean)) {
        const match = /^(.+)=(\d+)$/.exec(part);
        if (!match) return null;
        labels[match[1]] = Number(match[2]);
    }
    return labels;
}

// null removes a limit.
function limitsOf(values, before) {
    const labels = readLabels(values.labels) || {};
    for (const old of Object.keys(before.labels || {})) labels[old] ??= null;
    const quotas = QUOTAS.map((quota) => [quota.key, values[quota.key] === '' ? null : asNumber(quota, values[quota.key])]);
    return { ...Object.fromEntries(quotas), labels, networks: values.networks || null };
}

function optionsOf(limits, before) {
    const quotas = QUOTAS.filter(({ key }) => limits[key] !== (before[key] ?? null)).map((quota) => [`--${quota.key}`, limits[quota.key] === null ? 'none' : asText(quota, limits[quota.key])]);
    const labels = Object.entries(limits.labels).map(([label, most]) => ['--label', `${label}=${most ?? 'none'}`]);
    return [...quotas, ...labels, limits.networks !== (before.networks ?? null) && ['--networks', limits.networks || 'default']];
}

// Without a name it makes a new tenant.
const edit = ({ name, limits = {} }, then) => ({
    title: name ? `Quotas for ${name}` : 'New tenant',
    text: 'Quotas apply to all of the tenant’s machines combined. Leave a field blank for no limit.',
    verb: name ? 'Save' : 'Create',
    done: name ? 'Quotas saved.' : 'Tenant created. You can now grant users access to it.',
    fields: [
        !name && { key: 'name', label: 'Name', check: isName },
        ...QUOTAS.map((quota) => ({ key: quota.key, label: quota.title, placeholder: 'Unlimited', initial: asText(quota, limits[quota.key]), check: checkOf(quota) })),
        { key: 'labels', label: 'Labels', hint: 'Maximum number of running machines per label, such as license:sql=4', initial: labelsText(limits.labels), check: (text) => !readLabels(text) && 'Use the format LABEL=NUMBER.' },
        { key: 'networks', label: 'Allowed networks', placeholder: 'internet,private', hint: 'For example, internet,10.1.0.0/16. Takes effect the next time each machine starts.', initial: limits.networks },
    ],
    command: (values) => ferry('cluster', 'tenant', 'set', name || values.name || 'NAME', optionsOf(limitsOf(values, limits), limits)),
    run: (values) => request('PUT', path('tenants', name || values.name), { limits: limitsOf(values, limits) }).then(then),
});

const remove = (name, then) => ({
    title: `Remove tenant ${name}?`,
    text: 'Delete its machines and revoke its tokens first.',
    verb: 'Remove',
    danger: true,
    done: `Tenant ${name} removed.`,
    command: () => ferry('cluster', 'tenant', 'remove', name),
    run: () => request('DELETE', path('tenants', name)).then(then),
});

function Access({ tokens }) {
    const valid = tokens.filter(({ ends }) => !(ends < Date.now() / 1000));
    return html`<p class="muted none">${valid.length ? html`Access: <a href=${to('tokens')}>${valid.map(({ name, role }) => `${name} (${role})`).join(', ')}</a>` : 'No one has access yet.'}</p>`;
}

function Tenant({ tenant, tokens, changed }) {
    const { name, limits = {}, use = {} } = tenant;
    return html`<li class="card host">
        <header><h2>${name}</h2><a href=${to('machines') + query({ q: `${name}/` })} aria-label=${`View machines owned by ${name}`}>View machines</a></header>
        <dl class="use">
            ${QUOTAS.map(({ key, title, format }) => html`<${Quota} key=${key} title=${title} used=${use[key]} limit=${limits[key]} format=${format} />`)}
            ${Object.entries(limits.labels || {}).map(([label, most]) => html`<${Quota} key=${label} title=${label} used=${use.labels?.[label]} limit=${most} format=${count} />`)}
        </dl>
        ${tokens && html`<${Access} tokens=${tokens.filter((token) => token.tenant === name)} />`}
        <div class="actions">
            <${Ask} label=${`Grant access to ${name}`} dialog=${() => newToken([name], changed, name)}>Grant access<//>
            <a class="button" href=${to('new') + query({ tenant: name })} aria-label=${`New machine for ${name}`}>New machine</a>
            <${Ask} label=${`Edit quotas for ${name}`} dialog=${() => edit(tenant, changed)}>Quotas<//>
            <${Ask} class="danger" label=${`Remove ${name}`} dialog=${() => remove(name, changed)}>Remove<//>
        </div>
    </li>`;
}

export function Tenants() {
    const { answer, error, read } = useAnswer('/v1/tenants');
    const list = answer?.tenants;
    const tokens = useAnswer('/v1/tokens', [answer]).answer?.tokens;
    const actions = html`<${Ask} class="main" dialog=${() => edit({}, read)}><${Icon} name="plus" />New tenant<//>`;
    return html`<${Page} title="Tenants" actions=${list && actions}>
        ${error && html`<${Problem} error=${error} again=${read} />`}
        ${!answer && !error && html`<${Loading} />`}
        ${list?.length === 0 && html`<${Empty} title="No tenants">All machines currently belong to the cluster. To give someone their own machines, create a tenant and grant them access. A tenant’s users can only see that tenant’s machines.<//>`}
        ${list?.length > 0 && html`<ul class="hosts">${list.map((tenant) => html`<${Tenant} key=${tenant.name} tenant=${tenant} tokens=${tokens} changed=${read} />`)}</ul>`}
    <//>`;
}
