// Tokens for this page and the HTTPS API: who has one, and new ones.
import { html } from '../html.js';
import { path, request } from '../http.js';
import { byName, date } from '../format.js';
import { session } from '../session.js';
import { Ask, ferry, isName } from '../parts/ask.js';
import { Empty, Icon, Loading, Page, Problem } from '../parts/ui.js';
import { useAnswer } from '../parts/use.js';

const DAY_NS = 24 * 3600 * 1e9;
const ROLES = { viewer: 'viewer (read-only)', operator: 'operator (view and modify)', admin: 'admin (view, modify and grant access)' };
const DAYS = { 1: '1 day', 7: '7 days', 30: '30 days', 90: '90 days', 365: '1 year' };

// `tenants` are the names among which one can choose, and `only` is the first choice.
export const newToken = (tenants, then, only = '') => ({
    title: only ? `Grant access to ${only}` : 'New token',
    text: 'ferry uses tokens instead of passwords. Create a separate token for each person or application.',
    verb: 'Create',
    fields: [
        { key: 'name', label: 'Name', hint: 'Identifies the person or application in the audit log.', initial: only, check: isName },
        { key: 'role', label: 'Role', initial: only ? 'operator' : 'viewer', options: Object.entries(ROLES) },
        tenants.length > 0 && { key: 'tenant', label: 'Scope', initial: only, options: [['', 'Entire cluster'], ...tenants.map((name) => [name, `Tenant: ${name}`])] },
        { key: 'days', label: 'Expires in', initial: '90', options: Object.entries(DAYS) },
    ],
    command: ({ name, role, tenant, days }) => ferry('cluster', 'token', 'create', '--name', name || 'NAME', '--role', role, tenant && ['--tenant', tenant], '--ttl', `${days}d`),
    run: async ({ name, role, tenant, days }) => {
        const { token } = await request('POST', path('tokens'), { name, role, ttl_ns: days * DAY_NS, ...(tenant && { tenant }) });
        then?.();
        return { title: `Token for ${name}`, text: `Copy this token now, because it won’t be shown again. Use it to sign in at ${location.origin}.`, secret: token };
    },
});

const revoke = (token, then) => ({
    title: `Revoke token ${token.name}?`,
    text: 'Anyone using this token will lose access within seconds.',
    verb: 'Revoke',
    danger: true,
    done: `Token ${token.name} revoked.`,
    command: () => ferry('cluster', 'token', 'revoke', token.id),
    run: () => request('DELETE', path('tokens', token.id)).then(then),
});

function Table({ tokens, changed }) {
    const whole = !session.value.tenant;
    const now = Date.now() / 1000;
    return html`<div class="card scroll" tabindex="0" role="region" aria-label="Tokens"><table class="plain">
        <thead>
            <tr><th scope="col">Name</th><th scope="col">Role</th>${whole && html`<th scope="col" class="less">Scope</th>`}<th scope="col" class="less">Created</th><th scope="col">Expires</th><td></td></tr>
        </thead>
        <tbody>
            ${tokens.map(
                (token) => html`<tr key=${token.id}>
                    <th scope="row">${token.name}</th>
                    <td>${token.role}</td>
                    ${whole && html`<td class="less">${token.tenant || 'Entire cluster'}</td>`}
                    <td class="less">${date(token.made)}</td>
                    <td class=${token.ends < now ? 'tone-warn' : ''}>${token.ends < now ? 'expired' : date(token.ends)}</td>
                    <td class="number"><${Ask} class="quiet" label=${`Revoke token ${token.name}`} dialog=${() => revoke(token, changed)}>Revoke<//></td>
                </tr>`,
            )}
        </tbody>
    </table></div>`;
}

export function Tokens() {
    const { answer, error, read } = useAnswer('/v1/tokens');
    const whole = !session.value.tenant;
    const tenants = useAnswer(whole ? '/v1/tenants' : null);
    const list = answer && (!whole || tenants.answer || tenants.error) && [...answer.tokens].sort((a, b) => byName(a.name, b.name));
    const names = (tenants.answer?.tenants || []).map(({ name }) => name);
    const actions = html`<${Ask} class="main" dialog=${() => newToken(names, read)}><${Icon} name="plus" />New token<//>`;
    return html`<${Page} title="Tokens" actions=${list && actions}>
        ${error && html`<${Problem} error=${error} again=${read} />`}
        ${!list && !error && html`<${Loading} />`}
        ${list?.length === 0 && html`<${Empty} title="No tokens">Tokens grant access to the web UI and the HTTPS API.<//>`}
        ${list?.length > 0 && html`<${Table} tokens=${list} changed=${read} />`}
    <//>`;
}
