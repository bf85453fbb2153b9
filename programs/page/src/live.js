// What the page knows of the cluster. It is read once, and then again where the event stream says that something has
// changed. So the server decides what a state is, and the page never computes it from events.
import { byName } from './format.js';
import { get, path, query } from './http.js';
import { Topic } from './topic.js';

const PAGE = 1000; // machines in one answer
const BATCH_MS = 250; // changes in this time are read together
const ALL_FROM = 40; // with more changed machines, one list is cheaper than single answers
const MOST_MS = 10_000;
const RETRY_MS = 2000;
const KEEP_EVENTS = 1000;
const SILENT_MS = 40_000; // the server says every 15 s that the stream is alive

export const connection = new Topic({ state: 'connecting' }); // connecting, live, lost (since, reason)
export const cluster = new Topic(null); // null: not read yet; {error} if there is none
export const hosts = new Topic(null);
export const machines = new Topic(null); // sorted by name
export const events = new Topic([]); // what has happened since the page was opened, newest first

const byId = new Map();
const changed = new Set();
let all_changed = false;
let source = null;
let timer = 0;
let reading = false;
let pause = 0; // how long the last reading took
let retry = 0;
let silence = 0; // the timer that ends a silent stream

// ---- reading ----

function publishMachines() {
    const sorted = [...byId.values()].sort((a, b) => byName(a.name, b.name));
    byId.clear();
    for (const machine of sorted) byId.set(machine.uuid, machine); // so that the next time is fast
    machines.set(sorted);
}

async function readAllMachines() {
    const seen = new Set();
    let after;
    do {
        const page = await get('/v1/machines' + query({ limit: PAGE, after }));
        for (const machine of page.machines) {
            byId.set(machine.uuid, machine);
            seen.add(machine.uuid);
        }
        after = page.more ? page.last : undefined;
        if (!machines.value) publishMachines(); // show the first page immediately
    } while (after);
    for (const uuid of byId.keys()) if (!seen.has(uuid)) byId.delete(uuid);
    publishMachines();
}

async function readMachine(uuid) {
    try {
        const machine = await get(path('machines', uuid));
        if (machine.state === 'deleted') byId.delete(uuid);
        else byId.set(uuid, machine);
    } catch (error) {
        if (error.status !== 404) throw error;
        byId.delete(uuid);
    }
}

async function readSummary(topic, url, pick) {
    try {
        topic.set(pick(await get(url)));
    } catch (error) {
        if (error.status === 401) return;
        if (error.status === 403) return void topic.set(pick({ hosts: [] })); // tenants see no hosts
        if (topic === cluster) topic.set({ ...(cluster.value || {}), error });
        else throw error;
    }
}

async function refresh() {
    timer = 0;
    if (reading) return void later();
    reading = true;
    const some = [...changed];
    const all = all_changed || some.length >= ALL_FROM;
    changed.clear();
    all_changed = false;
    const begun = Date.now();
    try {
        await Promise.all([
            readSummary(cluster, '/v1/cluster', (answer) => answer),
            readSummary(hosts, '/v1/hosts', (answer) => answer.hosts.sort((a, b) => byName(a.name, b.name))),
            all ? readAllMachines() : Promise.all(some.map(readMachine)).then(() => some.length && publishMachines()),
        ]);
    } catch (error) {
        if (error.status !== 401) {
            some.forEach((uuid) => changed.add(uuid));
            all_changed ||= all;
            later(RETRY_MS);
        }
    }
    reading = false;
    pause = Math.min(Date.now() - begun, MOST_MS); // so that a large cluster isn't read all the time
    if (changed.size || all_changed) later();
}

function later(ms = Math.max(BATCH_MS, pause)) {
    timer ||= setTimeout(refresh, ms);
}

// Reads everything again, for example after the page's own request has changed something.
export function refreshSoon(uuid) {
    if (uuid) changed.add(uuid);
    later(50);
}

// ---- the event stream ----

function take(message) {
    let event;
    alive();
    try {
        event = JSON.parse(message.data);
    } catch {
        return;
    }
    if (event.uuid) changed.add(event.uuid);
    if (event.event) events.set([{ ...event, id: message.lastEventId }, ...events.value].slice(0, KEEP_EVENTS));
    later();
}

// A connection can die without a word. Then the browser would wait for ever.
function alive() {
    clearTimeout(silence);
    silence = setTimeout(() => {
        source?.close();
        broken();
    }, SILENT_MS);
}

function connected() {
    retry = 0;
    alive();
    connection.set({ state: 'live' });
    all_changed = true; // whatever the stream didn't say while there was none
    later(0);
}

// The browser resumes a stream that ends on its own, with the ID of the last event. It gives up after an error answer,
// for example if the store no longer has the events since that revision. Then we start anew.
function broken() {
    if (connection.value.state !== 'lost') connection.set({ state: 'lost', since: Date.now() });
    if (!machines.value) { // other requests may have answers
        all_changed = true;
        later(0);
    }
    if (source?.readyState !== EventSource.CLOSED) return;
    get('/v1/machines?limit=1').catch(() => {}); // the stream doesn't say whether the session has closed, and this does
    source = null;
    clearTimeout(silence);
    clearTimeout(retry);
    retry = setTimeout(connect, RETRY_MS);
}

function connect() {
    source = new EventSource('/v1/events?heartbeat=true');
    source.onopen = connected;
    source.onerror = broken;
    source.onmessage = take;
    source.addEventListener('heartbeat', alive);
    alive();
}

export function start() {
    if (!source) connect();
}

export function stop() {
    source?.close();
    source = null;
    clearTimeout(retry);
    clearTimeout(silence);
    clearTimeout(timer);
    timer = 0;
    byId.clear();
    changed.clear();
    for (const topic of [cluster, hosts, machines]) topic.set(null);
    events.set([]);
    connection.set({ state: 'connecting' });
}
