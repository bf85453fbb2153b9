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

const ROLES = { leader: 'Leader', voter: 'Voter', learner: 'Learner', leaving: 'Leaving', joining: 'Joining' };

// How many entries it is missing from the longest log.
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
            <tr><th scope="col">Host</th><th scope="col">Role</th><th scope="col">State</th><th scope="col" class="number less">Log index</th><th scope="col">Lag</th></tr>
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
    ${!knows && html`<p class="hint">Replication progress is only available on the leader.</p>`}`;
}

function Majority({ state }) {
    const { voters, voters_alive: alive, may_fail: spare } = state;
    const bad = alive <= voters / 2;
    const text = bad
        ? 'The cluster has lost quorum, so no changes can be made.'
        : spare
          ? `The cluster can lose ${many(spare, 'more voter')} and still have quorum.`
          : 'If one more voter fails, the cluster will lose quorum.';
    return html`<div class="majority">
        <p><strong>${alive} of ${voters}</strong> voters are up</p>
        <div class="pips" aria-hidden="true">${Array.from({ length: voters }, (_, i) => html`<i class=${i < alive ? 'on' : ''}></i>`)}</div>
        <p class=${bad || !spare ? 'tone-warn' : 'muted'}>${text}</p>
    </div>`;
}

// ---- dialogs ----

const addHost = () => ({
    title: 'Add a host',
    text: 'Install ferry and start ferryd on the new host, then create a join token. Each token is valid for one host and expires after an hour.',
    verb: 'Create token',
    command: () => ferry('cluster', 'token'),
    run: async () => {
        const { token, address } = await request('POST', path('cluster', 'join-tokens'), {});
        return { title: 'Run this on the new host', text: 'Keep this token secret, because any host that joins has full control of the cluster.', secret: ferry('cluster', 'join', `${token}@${address || 'HOST:PORT'}`) };
    },
});

export const addHostButton = () => may('admin') && html`<${Ask} class="main" dialog=${addHost}><${Icon} name="plus" />Add host<//>`;

function backUp() {
    const name = `cluster-${new Date().toISOString().slice(0, 10)}.backup`;
    return {
        title: 'Back up the cluster',
        text: 'The backup contains host, machine and tenant records, but no disk data. Store it securely, because it includes each machine’s cloud-init data.',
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
        title: 'Change voters',
        text: 'Select 1, 3, 5 or 7 voters. Three voters can tolerate one failure, five can tolerate two, and seven can tolerate three.',
        verb: 'Save',
        done: 'Updating voters.',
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
                <${Card} title="Store members" actions=${may('operator') && html`<${Ask} dialog=${() => changeVoters(members)}>Change voters<//>`}><${Members} members=${members} /><//>
                <${SpareCapacity} state=${state} />
                <${Balance} />
            </div>
            <div>
                <${Card} title="Quorum"><${Majority} state=${state} /><//>
                <${Card} title="Details">
                    <${Facts}
                        of=${[
                            ['Leader', members.find((member) => member.role === 'leader')?.name || 'none'],
                            ['Manager', state.manager || 'none'],
                            ['Hosts', `${state.hosts_alive} of ${state.hosts} up`],
                            ['Machines', `${count(state.machines_running)} of ${count(state.machines)} running`],
                            ['Migrations', state.migrations || state.migrations_waiting ? `${state.migrations} in progress, ${state.migrations_waiting} queued` : 'none'],
                            ['Host failure timeout', duration(settings.lease_ns / 1e6)],
                            ['Cluster ID', html`<code>${settings.cluster}</code>`],
                        ]}
                    />
                <//>
            </div>
        </div>`}
    <//>`;
}
