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
        list.push({ bad: true, text: 'The cluster store isn’t responding. Machines will keep running as long as all hosts stay in contact with each other.', href: to('cluster') });
    else if (state.voters_alive < state.voters && !state.may_fail)
        list.push({ bad: true, text: `Only ${state.voters_alive} of ${state.voters} voters are up. If one more fails, the cluster will lose quorum.`, href: to('cluster') });
    for (const one of state.verdicts || []) {
        if (one.kind === 'cluster') list.push({ bad: true, text: sentence(one.verdict_reason), href: to('cluster') });
        if (one.kind === 'host') list.push({ ...problemOf(one), name: one.name, href: to('hosts', one.name) });
        if (one.kind === 'schedule') list.push({ bad: true, text: `Backup schedule ${one.name} ${problemOf(one).text}`, href: to('events') });
    }
    // A cluster that keeps capacity has a warning already.
    const tight = state.settings?.keep_room ? [] : (state.room || []).filter(({ unplaced }) => unplaced);
    if (tight.length) list.push({ text: `Not enough failover capacity if ${tight.length > 1 ? `any of ${many(tight.length, 'host')}` : tight[0].host} fails.`, href: to('cluster') });
    for (const { symptom } of state.balance?.overloaded || []) list.push({ text: sentence(symptom), href: to('cluster') });
    if (state.settings?.held)
        list.push({ bad: true, text: 'The cluster was restored and is waiting for its original hosts. No machines will start until they reconnect.', href: to('cluster') });
    return list;
}

function ofCertificates(certificates) {
    const now = Date.now() / 1000;
    return Object.entries(certificates).filter(([, end]) => end && end - now < SOON).map(([name, end]) => ({
        bad: end < now,
        name,
        text: end < now ? 'has an expired certificate' : `has a certificate that expires in ${many(Math.floor((end - now) / 86400), 'day')}`,
        href: to('hosts', name),
    }));
}

// The verdict of a machine, a host or a schedule in words, such as "stuck: it has no host". "" if it is fine.
export const verdictText = ({ verdict, verdict_reason }) => (verdict_reason ? `${verdict.replace('-', ' ')}: ${verdict_reason}` : '');

// Returns {bad, text}, or null if the object needs no attention. Of what is in progress, only a wait is worth a line.
export function problemOf(one) {
    const bad = one.verdict === 'stuck' || one.verdict === 'unknown';
    return bad || one.waits ? { bad, text: `is ${verdictText(one)}` } : null;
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

export function Problems({ state, machines, certificates }) {
    useEffect(() => {
        const timer = setInterval(() => document.hidden || refreshSoon(), LOAD_MS);
        return () => clearInterval(timer);
    }, []);
    const general = [...ofStore(state), ...ofCertificates(certificates)];
    const single = worstFirst(ofMachines(machines));
    const shown = worstFirst([...general.slice(0, SHOWN), ...single.slice(0, SHOWN)]);
    if (!general.length && !single.length)
        return html`<p class="all-well"><${Icon} name="check" />No problems detected.</p>`;
    return html`<section class="problems" aria-label="Problems">
        <ul>
            ${shown.map(
                ({ bad, name, text, href }) => html`<li key=${name + text} class=${bad ? 'bad' : 'warn'}>
                    <${Icon} name=${bad ? 'alert' : 'wait'} />
                    <p>${name && html`<a href=${href}>${name}</a>`} ${withStop(text)} ${!name && html`<a href=${href}>Details</a>`}</p>
                </li>`,
            )}
            <${More} list=${general} words=${['more host problem', 'more host problems']} href=${to('hosts')} />
            <${More} list=${single} words=${['more machine needs attention', 'more machines need attention']} href=${`${to('machines')}?state=${ATTENTION}`} />
        </ul>
    </section>`;
}
