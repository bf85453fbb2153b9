// The frame: who is signed in, where one can go, and the view that the address names.
import { html, useEffect, useState } from './html.js';
import { connection } from './live.js';
import { to, useRoute } from './router.js';
import { may, resume, session, signOut } from './session.js';
import { useTopic } from './topic.js';
import { Asked } from './parts/ask.js';
import { Action, Icon, Loading, Notices, Page, Problem } from './parts/ui.js';
import { Audit } from './views/audit.js';
import { Cluster } from './views/cluster.js';
import { Events } from './views/events.js';
import { Host } from './views/host.js';
import { Hosts } from './views/hosts.js';
import { Images } from './views/images.js';
import { Login } from './views/login.js';
import { Machine } from './views/machine.js';
import { Machines } from './views/machines.js';
import { NewMachine } from './views/new_machine.js';
import { Operations } from './views/operations.js';
import { Overview } from './views/overview.js';
import { Networks } from './views/networks.js';
import { Pools } from './views/resources.js';
import { Tenants } from './views/tenants.js';
import { Tokens } from './views/tokens.js';
import { Usage } from './views/usage.js';
import { time } from './format.js';

// `whole`: only for people who see the whole cluster, not for those of a tenant.
const PLACES = [
    { name: 'Overview', parts: [], view: Overview },
    { name: 'Machines', parts: ['machines'], view: Machines },
    { name: 'Hosts', parts: ['hosts'], view: Hosts, whole: true },
    { name: 'Images', parts: ['images'], view: Images, whole: true },
    { name: 'Pools', parts: ['pools'], view: Pools, whole: true },
    { name: 'Networks', parts: ['networks'], view: Networks },
    { name: 'Operations', parts: ['operations'], view: Operations },
    { name: 'Events', parts: ['events'], view: Events },
    { name: 'Cluster', parts: ['cluster'], view: Cluster, whole: true },
    { name: 'Tenants', parts: ['tenants'], view: Tenants, whole: true, role: 'admin' },
    { name: 'Tokens', parts: ['tokens'], view: Tokens, role: 'admin' },
    { name: 'Usage', parts: ['usage'], view: Usage },
    { name: 'Audit log', parts: ['audit'], view: Audit, role: 'admin' },
];

const isFor = (place) => (!place.whole || !session.value.tenant) && (!place.role || may(place.role));

function viewOf([first = '', second]) {
    if (first === 'machines' && second) return html`<${Machine} key=${second} name=${second} />`;
    if (first === 'hosts' && second) return html`<${Host} key=${second} name=${second} />`;
    if (first === 'new') return html`<${NewMachine} />`;
    const place = PLACES.find(({ parts }) => (parts[0] || '') === first);
    return place ? html`<${place.view} />` : html`<${NotFound} />`;
}

function NotFound() {
    return html`<${Page} title="Page not found">
        <p><a href=${to()}>Go to the overview</a></p>
    <//>`;
}

// ---- the frame ----

const HOME = { new: 'machines' }; // the place to which a view belongs

function Navigation({ first, open, close }) {
    const here = HOME[first] ?? first;
    return html`<nav id="places" class=${open ? 'open' : ''} aria-label="Main">
        <ul>
            ${PLACES.filter(isFor).map(({ name, parts }) => {
                const current = (parts[0] || '') === here;
                return html`<li key=${name}>
                    <a href=${to(...parts)} aria-current=${current ? 'page' : undefined} onClick=${close}>${name}</a>
                </li>`;
            })}
        </ul>
        <${Who} />
    </nav>`;
}

function Who() {
    const { name, role, tenant } = useTopic(session);
    return html`<div class="who">
        <p><strong>${name}</strong><br /><span class="muted">${role}${tenant && ` (${tenant})`}</span></p>
        <${Action} class="quiet" run=${signOut}>Sign out<//>
    </div>`;
}

function Connection() {
    const { state, since } = useTopic(connection);
    // Always there, so that a screen reader notices when it gets its text.
    return html`<div role="status" class="connection">
        ${state === 'lost' &&
        html`<p>
            <${Icon} name="alert" />
            <span><strong>Connection lost.</strong> Showing data as of ${time(since)}. Reconnecting…</span>
        </p>`}
    </div>`;
}

function Frame() {
    const { parts } = useRoute();
    const [open, setOpen] = useState(false);
    const close = () => setOpen(false);
    useEffect(close, [parts.join('/')]);
    return html`<a class="skip" href="#main" onClick=${skip}>Skip to content</a>
        <div class="frame">
            <header class="top">
                <a class="brand" href=${to()}><img src="icon.svg" alt="" width="24" height="24" />ferry</a>
                <button class="quiet icon menu" aria-expanded=${open} aria-controls="places" aria-label="Menu" onClick=${() => setOpen(!open)}>
                    <${Icon} name=${open ? 'close' : 'menu'} />
                </button>
                <${Navigation} first=${parts[0] || ''} open=${open} close=${close} />
            </header>
            <main id="main" tabindex="-1">
                <${Connection} />
                ${viewOf(parts)}
            </main>
        </div>
        <${Asked} />`;
}

// The address's "#" already names the view.
function skip(event) {
    event.preventDefault();
    document.getElementById('main').focus();
}

export function App() {
    const who = useTopic(session);
    const [error, setError] = useState(null);
    const ask = () => {
        setError(null);
        resume().catch(setError);
    };
    useEffect(ask, []);
    let view = html`<${Frame} />`;
    if (error) view = html`<main class="alone"><${Problem} error=${error} again=${ask} /></main>`;
    else if (who === undefined) view = html`<main class="alone"><${Loading} /></main>`;
    else if (who === null) view = html`<${Login} />`;
    return html`${view}<${Notices} />`;
}
