// The store that the cluster's decisions depend on: who votes, how far each log is, who leads.
import { html } from '../html.js';
import { download, path, request } from '../http.js';
import { cluster, refreshSoon } from '../live.js';
import { byName, count, duration, many } from '../format.js';
import { to } from '../router.js';
import { may } from '../session.js';
import { useTopic } from '../topic.js';
import { Ask, ferry } from '../parts/ask.js';
import { Balance, SpareCapacity } from '../parts/balance.js';
import { Card, Facts, Icon, Loading, Page, Problem, State } from '../parts/ui.js';

const ROLES = { leader: 'leads', voter: 'votes', learner: 'learns', leaving: 'is leaving', joining: 'is joining' };

// How many entries it lacks of the longest log.
function behind(member, longest) {
    if (member.match === null) return '–';
    const missing = longest - member.match;
    return missing ? many(missing, 'entry', 'entries') : 'up to date';
}

function Members({ members }) {
    const longest = Math.max(...members.map((member) => member.match || 0));
    const knows = members.some((member) => member.match !== null);
    return html`<div class="scroll"><table class="plain">
        <thead>
            <tr><th scope="col">Host</th><th scope="col">Role</th><th scope="col">State</th><th scope="col" class="number less">Log</th><th scope="col">Behind</th></tr>
        </thead>
        <tbody>
            ${[...members].sort((a, b) => byName(a.name, b.name)).map(
                (member) => html`<tr key=${member.id}>
                    <th scope="row"><a href=${to('hosts', member.name)}>${member.name}</a></th>
                    <td>${member.role === 'leader' ? html`<strong>${ROLES.leader}</strong>` : ROLES[member.role] || member.role}</td>
                    <td><${State} of=${member.alive ? 'alive' : 'dead'} /></td>
                    <td class="number less">${member.match === null ? '–' : count(member.match)}</td>
                    <td>${behind(member, longest)}</td>
                </tr>`,
            )}
        </tbody>
    </table></div>
    ${!knows && html`<p class="hint">Only the leader knows how far the other logs are.</p>`}`;
}

function Majority({ state }) {
    const { voters, voters_alive: alive, may_fail: spare } = state;
    const bad = alive <= voters / 2;
    const text = bad
        ? 'There is no majority, so nothing can be changed.'
        : spare
          ? `${many(spare, 'more voter')} can fail without stopping the store.`
          : 'If one more voter fails, the store stops.';
    return html`<div class="majority">
        <p><strong>${alive} of ${voters}</strong> voters are up</p>
        <div class="pips" aria-hidden="true">${Array.from({ length: voters }, (_, i) => html`<i class=${i < alive ? 'on' : ''}></i>`)}</div>
        <p class=${bad || !spare ? 'tone-warn' : 'muted'}>${text}</p>
    </div>`;
}

// ---- dialogs ----

const addHost = () => ({
    title: 'Add a host',
    text: 'Install ferry on the new host, and start ferryd there. It joins with a token, which is valid for an hour, and for one host.',
    verb: 'Make a token',
    command: () => ferry('cluster', 'token'),
    run: async () => {
        const { token, address } = await request('POST', path('cluster', 'join-tokens'), {});
        return { title: 'Run this on the new host', text: 'Keep it secret: a host can change everything in the cluster.', secret: ferry('cluster', 'join', `${token}@${address || 'HOST:PORT'}`) };
    },
});

export const addHostButton = () => may('admin') && html`<${Ask} class="main" dialog=${addHost}><${Icon} name="plus" />Add a host<//>`;

function backUp() {
    const name = `cluster-${new Date().toISOString().slice(0, 10)}.backup`;
    return {
        title: 'Back up the cluster',
        text: 'The file has the records of hosts, machines and tenants, and no disks. Keep it secret: it has what machines were given for cloud-init.',
        verb: 'Download',
        command: () => ferry('cluster', 'backup', name),
        run: async () => {
            const { backup } = await request('POST', path('cluster', 'backup'), {});
            download(name, [Uint8Array.from(atob(backup), (letter) => letter.charCodeAt(0))], 'application/octet-stream');
        },
    };
}

function changeVoters(members) {
    const votes = ({ role }) => ['leader', 'voter'].includes(role);
    const differences = (values) => {
        const names = (now) => members.filter((member) => votes(member) !== now && values[member.name] === now).map(({ name }) => name);
        return { add: names(true), remove: names(false) };
    };
    return {
        title: 'Change the voters',
        text: 'There are 1, 3, 5 or 7 voters. Of three one may fail, of five two, of seven three.',
        verb: 'Change',
        done: 'The voters are being changed.',
        fields: [...members].sort((a, b) => byName(a.name, b.name)).map((member) => ({ key: member.name, label: member.name, initial: votes(member) })),
        command: (values) => {
            const { add, remove } = differences(values);
            if (!add.length || !remove.length) return ferry('cluster', 'voter', remove.length ? ['remove', remove] : ['add', add.length ? add : 'HOST']);
            return ferry('cluster', 'api', 'cluster.voter', add.map((name) => `add=${name}`), remove.map((name) => `remove=${name}`));
        },
        run: (values) => request('POST', path('cluster', 'voters'), differences(values)).then(() => refreshSoon()),
    };
}

export function Cluster() {
    const state = useTopic(cluster);
    if (!state) return html`<${Page} title="Cluster"><${Loading} /><//>`;
    const { error, members, settings } = state;
    const actions = may('admin') && html`<${Ask} dialog=${backUp}>Back up<//>${addHostButton()}`;
    return html`<${Page} title="Cluster" actions=${actions}>
        ${error && html`<${Problem} error=${error} />`}
        ${members &&
        html`<div class="columns">
            <div>
                <${Card} title="Members of the store" actions=${may('operator') && html`<${Ask} dialog=${() => changeVoters(members)}>Change voters<//>`}><${Members} members=${members} /><//>
                <${SpareCapacity} state=${state} />
                <${Balance} />
            </div>
            <div>
                <${Card} title="Majority"><${Majority} state=${state} /><//>
                <${Card} title="About">
                    <${Facts}
                        of=${[
                            ['Leader', members.find((member) => member.role === 'leader')?.name || 'none'],
                            ['Manager', state.manager || 'none'],
                            ['Hosts', `${state.hosts_alive} of ${state.hosts} up`],
                            ['Machines', `${count(state.machines_running)} of ${count(state.machines)} run`],
                            ['Migrations', state.migrations || state.migrations_waiting ? `${state.migrations} under way, ${state.migrations_waiting} waiting` : 'none'],
                            ['A lost host is noticed after', duration(settings.lease_ns / 1e6)],
                            ['Cluster', html`<code>${settings.cluster}</code>`],
                        ]}
                    />
                <//>
            </div>
        </div>`}
    <//>`;
}
