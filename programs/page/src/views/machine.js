// One machine: what it does and why, and everything that one can do with it.
import { html, useEffect, useMemo, useState } from '../html.js';
import { get, path, query } from '../http.js';
import { cluster, machines } from '../live.js';
import { bytes, many, sentence } from '../format.js';
import { to, toMachine, useRoute } from '../router.js';
import { may, mayHosts, session } from '../session.js';
import { useTopic } from '../topic.js';
import { Ask, Command, ferry } from '../parts/ask.js';
import { Backups } from '../parts/backups.js';
import { Addresses, Devices } from '../parts/devices.js';
import { fullName } from '../parts/names.js';
import { Screen } from '../parts/screen.js';
import { Snapshots } from '../parts/snapshots.js';
import { Action, Card, Empty, Facts, Icon, Loading, Page, Problem } from '../parts/ui.js';
import { useAnswer, useRepeated } from '../parts/use.js';
import { CpuTime } from '../parts/cpu_time.js';
import { LastOutput } from '../parts/last_output.js';
import { MachineActions, RESTARTS, balloon, declareDead, hasProcess, restart, rules, setScreen } from '../parts/machine_actions.js';
import { Migration } from '../parts/migration.js';
import { MachineGraphs } from '../parts/numbers.js';
import { problemOf } from '../parts/problems.js';
import { toDeletions } from './audit.js';
import { MachineEvents } from './events.js';
import { noteOf } from './machines.js';

// ---- placement ----

const FITS = 'fits';

function Placement({ machine, explanation: { answer, error, read } }) {
    if (error) return html`<${Problem} error=${error} again=${read} />`;
    if (!answer) return html`<${Loading} />`;
    return html`<table class="plain">
        <thead>
            <tr><th scope="col">Host</th><th scope="col">Eligibility</th></tr>
        </thead>
        <tbody>
            ${answer.hosts.map(({ host, reason, text }) => {
                const here = host === machine.host;
                const fits = here || !text || reason === FITS;
                return html`<tr key=${host}>
                    <th scope="row"><a href=${to('hosts', host)}>${host}</a></th>
                    <td>
                        <span class=${fits ? 'yes' : 'no'}><${Icon} name=${fits ? 'check' : 'close'} /></span>
                        ${here ? 'Current host' : fits ? (host === answer.best ? 'Eligible (best fit)' : 'Eligible') : sentence(text)}
                    </td>
                </tr>`;
            })}
        </tbody>
    </table>`;
}

// ---- what slows it down ----

function Why({ machine }) {
    const [findings, setFindings] = useState(null);
    const measure = async () => setFindings((await get(path('machines', machine.uuid, 'why'))).findings);
    return html`<${Card} title="Bottlenecks" actions=${html`<${Action} run=${measure}>Analyze<//>`}>
        <div role="status">
            ${findings
                ? html`<ul class="reasons">${findings.map(({ text, action }) => html`<li><div>${sentence(text)}${action && html`<p class="muted">${sentence(action)}</p>`}</div></li>`)}</ul>`
                : html`<p class="muted">Samples the machine for three seconds to find what’s slowing it down, and suggests fixes.</p>`}
        </div>
        ${findings && html`<${Command} of=${ferry('vm', 'why', fullName(machine))} />`}
    <//>`;
}

// ---- the summary ----

function imageOf(description) {
    return description?.image?.name || description?.kernel?.split('/').at(-1);
}

function Login({ machine, seed }) {
    return html`${seed.user}, via the <a href=${toMachine(machine, 'console')}>console</a>${seed.keys?.length > 0 && html`<div>or <code>${ferry('vm', 'ssh', fullName(machine))}</code></div>`}`;
}

const REPLICA_MS = 4000;

// No event announces a new lag, so this polls. If that fails, it shows only the host rather than an outdated lag.
function Replica({ machine }) {
    const [summary, setSummary] = useState(null);
    const read = () => get(path('replicas') + query({ name: machine.uuid })).then(({ replicas }) => setSummary(replicas[0]?.summary), () => setSummary(null));
    useRepeated(read, REPLICA_MS, [machine.uuid, machine.replica.state]);
    return summary || machine.replica.host || 'no host yet';
}

const willHaveScreen = ({ next, description }) => Boolean((next || description)?.screen);

function About({ machine, protection }) {
    const { description = {} } = machine;
    const screen = willHaveScreen(machine);
    const devices = (number) => html`<a href=${toMachine(machine, 'devices')}>${number || 'none'}</a>`;
    const shrinks = description.balloon && hasProcess(machine) && may('operator');
    return html`<${Facts}
        of=${[
            ['Host', machine.host && (session.value.tenant ? machine.host : html`<a href=${to('hosts', machine.host)}>${machine.host}</a>`)],
            ['IP addresses', html`<${Addresses} machine=${machine} />`],
            ['Login', description.image?.seed && html`<${Login} machine=${machine} seed=${description.image.seed} />`],
            ['vCPUs', machine.cpus],
            ['Memory', html`${bytes(machine.memory)} ${shrinks && html`<${Ask} class="link" dialog=${() => balloon(machine)}>Balloon<//>`}`],
            ['Screen', html`${description.screen ? 'enabled' : 'none'} ${may('operator') && html`<${Ask} class="link" dialog=${() => setScreen(machine, !screen)}>${screen ? 'Remove screen' : 'Add screen'}<//>`}`],
            ['Boot image', imageOf(description)],
            ['Disks', devices(description.disks?.length)],
            ['NICs', devices(description.nets?.filter((net) => net.kind !== 'none').length)],
            ['Restart policy', RESTARTS[machine.restart]],
            ['Failover', protection && sentence(protection)],
            ['Replica', machine.replica && html`<${Replica} machine=${machine} />`],
            ['Restarts', machine.restarts || undefined],
            ['Priority', machine.placement?.priority || undefined],
            ['Tenant', machine.tenant],
            ['UUID', html`<code>${machine.uuid}</code>`],
        ]}
    />`;
}

function Reason({ machine, toOutput }) {
    const problem = problemOf(machine);
    const note = noteOf(machine);
    if (!note) return null;
    const retries = machine.state === 'failed' && machine.restarts > 0;
    const text = problem ? `This machine ${problem.text}` : note;
    return html`<div class="callout ${problem?.bad ? 'bad' : 'warn'}">
        <${Icon} name=${problem?.bad ? 'alert' : 'wait'} />
        <p>${sentence(text)} ${retries && `Restarted ${many(machine.restarts, 'time')}.`} ${toOutput && machine.state === 'failed' && html`<a href=${toOutput}>View console log</a>`}</p>
        ${machine.state === 'lost' && mayHosts() && html`<${Ask} class="danger" dialog=${() => declareDead(machine)}>Declare dead<//>`}
    </div>`;
}

// Changes that it doesn't have yet. The list of devices marks its own.
function Pending({ machine }) {
    const { next, description = {} } = machine;
    if (!next) return null;
    const changes = [
        next.cpus !== machine.cpus && many(next.cpus, 'vCPU'),
        next.memory !== machine.memory && `${bytes(next.memory)} of memory`,
        Boolean(next.screen) !== Boolean(description.screen) && (next.screen ? 'add screen' : 'remove screen'),
    ].filter(Boolean);
    if (!changes.length) return null;
    return html`<div class="callout warn">
        <${Icon} name="wait" />
        <p>Changes pending until the next start: ${changes.join(', ')}.</p>
        ${may('operator') && hasProcess(machine) && machine.desired === 'running' && html`<${Ask} class="link" dialog=${() => restart([machine])}>Restart now<//>`}
    </div>`;
}

function Summary({ machine }) {
    const whole = !session.value.tenant;
    const losses = JSON.stringify(useTopic(cluster)?.room); // protection also depends on the other hosts
    const explanation = useAnswer(path('machines', machine.uuid, 'explain'), [machine, losses]);
    return html`<div class="columns">
        <div>
            <${MachineGraphs} machine=${machine} runs=${hasProcess(machine)} />
            ${whole && machine.state === 'running' && html`<${Why} machine=${machine} />`}
            ${whole && html`<${Card} title="Placement" actions=${mayHosts() && html`<${Ask} dialog=${() => rules(machine)}>Edit rules<//>`}><${Placement} machine=${machine} explanation=${explanation} /><//>`}
        </div>
        <div>
            <${Card} title="Details"><${About} machine=${machine} protection=${explanation.answer?.protection} /><//>
            <${CpuTime} machine=${machine} />
            <${Backups} machine=${machine} />
        </div>
    </div>`;
}

// ---- the console ----

const LIVE = ['starting', 'running', 'paused', 'hung', 'lease-lost']; // it has a process

function ConsoleView({ machine }) {
    const live = LIVE.includes(machine.state);
    return live && may('operator') ? html`<${LiveConsole} machine=${machine} />` : html`<${LastOutput} machine=${machine} live=${live} />`;
}

function LiveConsole({ machine }) {
    const [state, setState] = useState(['connecting']);
    const [terminal, setTerminal] = useState(null);
    const [error, setError] = useState(null);
    const [element, setElement] = useState(null);
    useEffect(() => {
        if (!element) return;
        let open = null;
        let closed = false;
        import('../parts/console.js').then((module) => {
            if (closed) return;
            open = new module.Console(element, machine.uuid, (...now) => setState(now));
            setTerminal(open);
            open.focus();
        }, setError);
        return () => {
            closed = true;
            open?.close();
        };
    }, [element, machine.uuid]);
    const paste = async () => {
        try {
            terminal.paste(await navigator.clipboard.readText());
        } catch {
            setState([state[0], 'Clipboard access denied. Click the console and press Ctrl+Shift+V to paste.']);
        }
    };
    if (error) return html`<${Problem} error=${new Error('Failed to load the console. Reload the page to try again.')} />`;
    const words = { connecting: 'Connecting', open: 'Connected', closed: 'Not connected' }[state[0]];
    return html`<section class="console" aria-label="Serial console">
        <header>
            <p role="status"><span class="state ${state[0] === 'open' ? 'ok' : 'warn'}"><i aria-hidden="true"></i>${words}</span> ${state[1]}</p>
            <p class="muted keys">Release keyboard: <kbd>Ctrl</kbd> <kbd>Shift</kbd> <kbd>Esc</kbd></p>
            <button type="button" disabled=${!terminal} onClick=${paste}>Paste</button>
        </header>
        <div class="screen" ref=${setElement}></div>
    </section>
    <p class="hint none">This is the machine’s serial console. If you don’t see a prompt, press Enter.</p>`;
}

function ScreenView({ machine }) {
    if (!machine.description?.screen)
        return html`<${Empty} title="This machine has no screen">
            ${willHaveScreen(machine) ? 'A screen will be added the next time it starts.' : may('operator') && html`<${Ask} class="main" dialog=${() => setScreen(machine, true)}>Add screen<//>`}
        <//>`;
    if (!may('operator')) return html`<${Empty} title="Screen access requires the operator role" />`;
    return LIVE.includes(machine.state) ? html`<${Screen} machine=${machine} />` : html`<${Empty} title="The machine isn’t running" />`;
}

// ---- together ----

const TABS = [
    ['Summary', ''],
    ['Console', 'console'],
    ['Screen', 'screen'],
    ['Disks and networks', 'devices'],
    ['Snapshots', 'snapshots'],
    ['Events', 'events'],
];

function Tabs({ name, now }) {
    return html`<nav class="tabs" aria-label="Machine tabs">
        ${TABS.filter(([, part]) => part !== 'snapshots' || !session.value.tenant).map(([title, part]) => html`<a key=${part} href=${to('machines', name, ...(part ? [part] : []))} aria-current=${part === now ? 'page' : undefined}>${title}</a>`)}
    </nav>`;
}

export function Machine({ name }) {
    const all = useTopic(machines);
    const { parts } = useRoute();
    const summary = useMemo(() => (all || []).find((one) => one.name === name || one.uuid === name), [all, name]);
    const { answer: machine, error, read } = useAnswer(path('machines', summary?.uuid || name), [summary]);
    const tab = parts[2] || '';
    if (error?.status === 404)
        return html`<${Page} title=${name}>
            <${Empty} title="Machine not found">
                <a href=${to('machines')}>View all machines</a>${may('admin') && html` or <a href=${toDeletions()}>check the audit log for deletions</a>`}
            <//>
        <//>`;
    if (error && !machine) return html`<${Page} title=${name}><${Problem} error=${error} again=${read} /><//>`;
    if (!machine) return html`<${Page} title=${name}><${Loading} /><//>`;
    const view = { console: ConsoleView, screen: ScreenView, devices: Devices, snapshots: Snapshots, events: MachineEvents }[tab] || Summary;
    return html`<${Page} title=${machine.name} state=${machine.state} note=${machine.host && `on ${machine.host}`} actions=${html`<${MachineActions} machine=${machine} />`}>
        <${Reason} machine=${machine} toOutput=${tab !== 'console' && to('machines', name, 'console')} />
        <${Pending} machine=${machine} />
        <${Migration} machine=${machine} />
        <${Tabs} name=${name} now=${tab} />
        <${view} machine=${machine} />
    <//>`;
}
