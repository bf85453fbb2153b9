// What the hosts offer to machines: pools, and networks of their own.
import { html } from '../html.js';
import { hosts } from '../live.js';
import { byName, bytes } from '../format.js';
import { to } from '../router.js';
import { useTopic } from '../topic.js';
import { Bar, Card, Empty, Loading, Page, Table } from '../parts/ui.js';

const SHOWN = 20; // hosts that are missing something

// Returns [[name, [[host, thing]...]]...], by name.
function gather(all, pick, nameOf) {
    const found = new Map();
    for (const host of all) for (const thing of pick(host) || []) found.set(nameOf(thing), [...(found.get(nameOf(thing)) || []), [host, thing]]);
    return [...found].sort(([a], [b]) => byName(a, b));
}

const linkTo = ({ name }) => html`<a href=${to('hosts', name)}>${name}</a>`;

function namesOf(list) {
    const names = list.slice(0, SHOWN).map(({ name }) => name).join(', ');
    return list.length > SHOWN ? `${names} and ${list.length - SHOWN} more` : names;
}

function lacking(all, places) {
    const having = new Set(places.map(([host]) => host));
    return all.filter((host) => !having.has(host) && host.role !== 'witness');
}

function spaceOf({ name, size, free, error }) {
    if (error) return html`<span class="what bad">${error}</span>`;
    if (!size) return '–';
    return html`${bytes(free)} of ${bytes(size)} free<${Bar} value=${size - free} max=${size} label=${`Space used in ${name}`} />`;
}

function Pool({ name, places, missing }) {
    const [[, { shared, closed, type }]] = places;
    return html`<${Card} title=${name} actions=${html`<span class="muted">${type}</span>`}>
        <p class="muted intro">
            ${shared ? 'Shared pool: machines can start on any host that has access to it.' : 'Local pool: each host stores its own disks.'}
            ${closed && ' Restricted to local users on the host.'} ${missing.length > 0 && `Not available on ${namesOf(missing)}.`}
        </p>
        <${Table} label=${`Hosts with ${name}`} columns=${['Host', 'Path', 'Space']} rows=${places.map(([host, pool]) => [linkTo(host), html`<code>${pool.path}</code>`, spaceOf(pool)])} />
    <//>`;
}

export function Pools() {
    const all = useTopic(hosts);
    if (!all) return html`<${Page} title="Pools"><${Loading} /><//>`;
    const pools = gather(all, (host) => host.pools, (pool) => pool.name);
    return html`<${Page} title="Pools" note=${html`Pools store machine disks. To add one, set <code>host-pool = NAME=PATH</code> in a host’s ferryd.conf.`}>
        ${!pools.length && html`<${Empty} title="No pools">You need a pool to create machines from images.<//>`}
        <div class="cards">${pools.map(([name, places]) => html`<${Pool} key=${name} name=${name} places=${places} missing=${lacking(all, places)} />`)}</div>
    <//>`;
}

// `shared` are the names of the cluster's networks, which the hosts offer, too.
export function HostNetworks({ shared }) {
    const all = useTopic(hosts);
    if (!all) return html`<${Loading} />`;
    const row = ([name, places]) => {
        const missing = lacking(all, places);
        return [name, missing.length ? namesOf(places.map(([host]) => host)) : 'all', missing.length ? `Machines that use this network can’t run on ${namesOf(missing)}.` : ''];
    };
    const rows = [...gather(all, (host) => host.nets?.filter((name) => !shared.includes(name)), (name) => name).map(row), ['user', 'all', 'Machines share their host’s IP address. No setup required.']];
    return html`<${Card} title="Host networks"><${Table} label="List of networks" columns=${['Network', 'Hosts', 'Note']} rows=${rows} /><//>`;
}
