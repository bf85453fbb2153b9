// What needs attention, the worst first.
import { html, useEffect } from '../html.js';
import { many, sentence, withStop } from '../format.js';
import { refreshSoon } from '../live.js';
import { to, toMachine } from '../router.js';
import { fullName } from './names.js';
import { Icon } from './ui.js';

const SHOWN = 6; // of each kind
export const ATTENTION = 'attention'; // beside the states in the list of machines
const LOAD_MS = 60_000; // the load of hosts changes without events
const SOON = 14 * 24 * 3600; // seconds: a certificate that expires within two weeks

function ofStore(state) {
    if (!state) return [];
    const list = [];
    if (state.error) list.push({ bad: true, text: state.error.message, href: to('cluster') });
    else if (state.on_confirmations)
        list.push({ bad: true, text: 'The store doesn’t answer. Machines continue as long as all hosts confirm each other.', href: to('cluster') });
    else if (state.voters_alive < state.voters && !state.may_fail)
        list.push({ bad: true, text: `Only ${state.voters_alive} of ${state.voters} voters are up. If one more fails, the store stops.`, href: to('cluster') });
    for (const text of state.warnings || []) list.push({ bad: true, text, href: to('cluster') });
    // A cluster that keeps room has a warning already.
    const tight = state.settings?.keep_room ? [] : (state.room || []).filter(({ unplaced }) => unplaced);
    if (tight.length) list.push({ text: `There is no room for the failure of ${tight.length > 1 ? many(tight.length, 'host') : tight[0].host}.`, href: to('cluster') });
    for (const { symptom } of state.balance?.overloaded || []) list.push({ text: sentence(symptom), href: to('cluster') });
    if (state.settings?.held)
        list.push({ bad: true, text: 'The cluster was restored, and waits for hosts of the old one. No machine starts before they are back.', href: to('cluster') });
    return list;
}

function ofHosts(hosts, certificates) {
    const now = Date.now() / 1000;
    const lost = hosts.filter((host) => host.state === 'dead').map((host) => ({
        bad: true,
        name: host.name,
        text: `is lost${host.machines ? `, with ${many(host.machines, 'machine')}` : ''}`,
        href: to('hosts', host.name),
    }));
    const expiring = Object.entries(certificates).filter(([, end]) => end && end - now < SOON).map(([name, end]) => ({
        bad: end < now,
        name,
        text: end < now ? 'has an expired certificate' : `has a certificate that expires in ${many(Math.floor((end - now) / 86400), 'day')}`,
        href: to('hosts', name),
    }));
    return [...lost, ...expiring];
}

const FAILED = { failed: 'has failed', lost: 'was on a lost host', unknown: 'may not be running', 'lease-lost': 'was stopped, because its host had no connection' };

// Returns {bad, text}, or null if the machine needs no attention.
export function problemOf({ state, waits, reason, stuck }) {
    if (FAILED[state]) return { bad: true, text: `${FAILED[state]}${waits ? `, and waits ${waits}` : reason ? `: ${reason}` : ''}` };
    if (waits) return { bad: stuck, text: `waits ${waits}` };
    if (state === 'paused' && reason) return { bad: true, text: `is paused: ${reason}` };
    if (state === 'pending') return { bad: false, text: reason ? `waits for a host: ${reason}` : 'waits for a host' };
    return null;
}

function ofMachines(machines) {
    const list = [];
    for (const machine of machines) {
        const problem = problemOf(machine);
        if (problem) list.push({ ...problem, name: fullName(machine), href: toMachine(machine) });
    }
    return list;
}

const worstFirst = (list) => list.sort((a, b) => Boolean(b.bad) - Boolean(a.bad));

const More = ({ list, words, href }) => list.length > SHOWN && html`<li class="more"><a href=${href}>${many(list.length - SHOWN, ...words)}</a></li>`;

export function Problems({ state, hosts, machines, certificates }) {
    useEffect(() => {
        const timer = setInterval(() => document.hidden || refreshSoon(), LOAD_MS);
        return () => clearInterval(timer);
    }, []);
    const general = [...ofStore(state), ...ofHosts(hosts, certificates)];
    const single = worstFirst(ofMachines(machines));
    const shown = worstFirst([...general.slice(0, SHOWN), ...single.slice(0, SHOWN)]);
    if (!general.length && !single.length)
        return html`<p class="all-well"><${Icon} name="check" />Everything works as it should.</p>`;
    return html`<section class="problems" aria-label="Problems">
        <ul>
            ${shown.map(
                ({ bad, name, text, href }) => html`<li key=${name + text} class=${bad ? 'bad' : 'warn'}>
                    <${Icon} name=${bad ? 'alert' : 'wait'} />
                    <p>${name && html`<a href=${href}>${name}</a>`} ${withStop(text)} ${!name && html`<a href=${href}>Details</a>`}</p>
                </li>`,
            )}
            <${More} list=${general} words=${['more problem of hosts', 'more problems of hosts']} href=${to('hosts')} />
            <${More} list=${single} words=${['more machine needs attention', 'more machines need attention']} href=${`${to('machines')}?state=${ATTENTION}`} />
        </ul>
    </section>`;
}
