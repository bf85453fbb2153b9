// Live numbers of hosts and machines, and their graphs. The server keeps the last minutes, so that graphs are full immediately,
// and the page then asks for what is new.
import { html, useEffect, useMemo, useState } from '../html.js';
import { get, inLanes, path, query } from '../http.js';
import { hosts } from '../live.js';
import { bytes, percent, rate } from '../format.js';
import { Topic, useTopic } from '../topic.js';
import { Chart } from './chart.js';
import { useRepeated } from './use.js';

const PERIOD_MS = 2000;
const EACH_MS = 250; // between two requests: with many hosts, each is asked less often, and then has more to tell
const KEEP = 150; // measurements
const FORGET_MS = 60_000; // after the last view has closed

// ---- following ----

const followed = new Map(); // by address: {topic, users, turn, timer}

function seriesOf(url) {
    if (!followed.has(url)) followed.set(url, { topic: new Topic(null), users: 0, turn: 0, timer: 0 });
    return followed.get(url);
}

// The samples are columns, such as {time_ms: [...], cpu: [...]}. Of the facts beside them the last ones count.
function append(old, { samples, cpus, memory, machines, certificate_ends = old?.certificate_ends }) {
    const joined = { cpus, memory, certificate_ends, machines: machines && new Map(machines.map((now) => [now.uuid, now])) };
    for (const [name, column] of Object.entries(samples)) joined[name] = [...(old?.[name] || []), ...column].slice(-KEEP);
    return joined;
}

// An answer can come when a view has closed and another one follows the same address. Only its own turn continues then.
async function poll(url, one, turn) {
    const last = one.topic.value?.time_ms.at(-1);
    if (!document.hidden) {
        try {
            const answer = await get(url + query({ since_ms: last }));
            if (turn === one.turn) one.topic.set(append(one.topic.value, answer));
        } catch {
            // The host may be lost. The graph ends there.
        }
    }
    const in_use = [...followed.values()].filter(({ users }) => users).length;
    if (turn === one.turn) one.timer = setTimeout(() => poll(url, one, turn), Math.max(PERIOD_MS, in_use * EACH_MS));
}

function follow(url) {
    const one = seriesOf(url);
    if (one.users++ === 0) {
        clearTimeout(one.timer);
        poll(url, one, ++one.turn);
    }
    return () => {
        if (--one.users) return;
        one.turn++;
        clearTimeout(one.timer);
        one.timer = setTimeout(() => one.topic.set(null), FORGET_MS);
    };
}

// One topic with the values of several. It follows them as long as it is followed itself.
function combine(topics) {
    const values = () => topics.map((topic) => topic.value);
    const all = new Topic(values());
    const subscribe = all.subscribe.bind(all);
    all.subscribe = (listener) => {
        const ends = [...topics.map((topic) => topic.subscribe(() => all.set(values()))), subscribe(listener)];
        return () => ends.forEach((end) => end());
    };
    return all;
}

function useSeries(urls) {
    const key = urls.join(' ');
    useEffect(() => {
        const ends = urls.map(follow);
        return () => ends.forEach((end) => end());
    }, [key]);
    return useTopic(useMemo(() => combine(urls.map((url) => seriesOf(url).topic)), [key])).filter(Boolean);
}

// ---- sums of several hosts ----

// They measure at slightly different times. The last measurements belong together.
function sum(list) {
    if (list.length < 2) return list[0];
    const length = Math.min(...list.map((one) => one.time_ms.length));
    const total = { ...list[0], time_ms: list[0].time_ms.slice(-length) };
    for (const [name, value] of Object.entries(list[0])) {
        if (name === 'time_ms') continue;
        if (Array.isArray(value)) {
            const tails = list.map((one) => one[name].slice(-length));
            total[name] = tails[0].map((first, i) => tails.reduce((all, tail) => all + tail[i], 0));
        } else if (typeof value === 'number') {
            total[name] = list.reduce((all, one) => all + one[name], 0);
        }
    }
    return total;
}

// ---- the last day and week ----

const HISTORY_MS = 60_000;
const PERIODS = [
    { key: '', name: '5 minutes', seconds: 298 },
    { key: 'day', name: 'Day', seconds: 86400 },
    { key: 'week', name: 'Week', seconds: 7 * 86400 },
];
const chosen_period = new Topic(PERIODS[0]); // it stays when one goes to another machine

// Adds up the histories by their times. A time that none of them has is null, so that the line has a gap there.
function sumHistories(list) {
    const times = list.flatMap(({ samples }) => samples.time_ms);
    const total = { time_ms: [] };
    if (!times.length) return total;
    const step = list[0].interval_ms;
    const first = times.reduce((a, b) => Math.min(a, b));
    const length = Math.min((times.reduce((a, b) => Math.max(a, b)) - first) / step + 1, 1000); // a host's clock may be wrong
    total.time_ms = Array.from({ length }, (_, i) => first + i * step);
    for (const { samples: { time_ms, ...columns } } of list)
        for (const [name, values] of Object.entries(columns)) {
            total[name] ??= Array(length).fill(null);
            time_ms.forEach((time, i) => (time - first) / step < length && (total[name][(time - first) / step] += values[i]));
        }
    return total;
}

// Returns null until the answers are there.
function useHistory(urls, { key: period }) {
    const about = `${period} ${urls.join(' ')}`;
    const [histories, setHistories] = useState({});
    useRepeated(async () => {
        if (!period) return;
        const list = [];
        let error = null;
        await inLanes(urls, (url) => get(url + query({ period })).then((answer) => list.push(answer), (one) => (error = one)));
        setHistories((old) => ({ ...old, [period]: { about, data: { ...sumHistories(list), error } } }));
    }, HISTORY_MS, [about]);
    return histories[period]?.about === about ? histories[period].data : null;
}

// ---- graphs ----

const TITLES = ['CPU', 'Memory', 'Disk', 'Network'];

function Waiting({ text }) {
    return TITLES.map((title) => html`<figure key=${title} class="chart waiting"><figcaption><h2>${title}</h2></figcaption><div class="plot"></div><ul class="legend"><li>${text}</li></ul></figure>`);
}

function average(values) {
    const known = values.filter((value) => value !== null);
    return known.reduce((all, value) => all + value, 0) / known.length;
}

// `cpu`, `disk` and `net`: [[name, column]...]; CPU times are in thousandths of a CPU.
function Charts({ data, period, cpus, memory, cpu, disk, net }) {
    const times = useMemo(() => (data ? data.time_ms.map((ms) => ms / 1000) : []), [data?.time_ms]);
    if (period.key && data && !times.length) return html`<${Waiting} text="No data for this period" />`;
    if (times.length < (period.key ? 1 : 2) || !cpus) return html`<${Waiting} text="Waiting for data" />`;
    const typical = (column) => (period.key ? average(data[column]) : data[column].at(-1));
    const share = (value) => percent(value / 1000 / cpus);
    const lines = (list) => list.map(([name, column], i) => ({ name, color: 'abc'[i], values: data[column], value: typical(column) }));
    const busy = cpu.filter(([, column]) => column !== 'cpu_steal').reduce((all, [, column]) => all + typical(column), 0);
    const common = { times, seconds: period.seconds };
    return html`
        <${Chart} title="CPU" ...${common} stacked max=${cpus * 1000} format=${share} now=${share(busy)} series=${lines(cpu)} />
        <${Chart} title="Memory" ...${common} stacked max=${memory} format=${bytes} now=${percent(typical('memory_used') / memory)} series=${lines([['Used', 'memory_used']])} />
        <${Chart} title="Disk" ...${common} least=${65536} format=${rate} series=${lines(disk)} />
        <${Chart} title="Network" ...${common} least=${65536} format=${rate} series=${lines(net)} />
    `;
}

// `live` are the last minutes, and `urls` have the histories. Without `runs` there are no live numbers. `gaps` says what the histories are missing.
function Graphs({ live, urls, runs = true, gaps = '', ...rest }) {
    const period = useTopic(chosen_period);
    const history = useHistory(urls, period);
    let note = live?.time_ms.length < KEEP / 2 && 'Select Day or Week for older data.'; // hosts only measure often while they are asked
    if (period.key) note = history?.error ? `Some data is missing. ${history.error.message}` : `Showing averages. ${gaps}`;
    else if (!runs) note = 'No live data. Select Day or Week for older data.';
    return html`<div class="charts">
        <p class="periods">
            <span role="group" aria-label="Time range">
                ${PERIODS.map((one) => html`<button key=${one.key} type="button" class="quiet" aria-pressed=${one === period} onClick=${() => chosen_period.set(one)}>${one.name}</button>`)}
            </span>
            <span class="hint">${note}</span>
        </p>
        ${(runs || period.key) && html`<div><${Charts} data=${period.key ? history : live} period=${period} ...${rest} /></div>`}
    </div>`;
}

const NET = [['Received', 'net_received'], ['Sent', 'net_sent']];

// When the certificates of hosts expire, by their names.
export function useCertificates(names) {
    const list = useTopic(useMemo(() => combine(names.map((name) => seriesOf(path('hosts', name, 'stats')).topic)), [names.join(' ')]));
    return Object.fromEntries(names.map((name, i) => [name, list[i]?.certificate_ends]));
}

// Of one host, or the sum of several. `incomplete`: there are other hosts, which are down.
export function HostGraphs({ names, incomplete = false }) {
    const list = useSeries(names.map((name) => path('hosts', name, 'stats')));
    const data = useMemo(() => sum(list), [list.map((one) => one.time_ms.at(-1)).join()]);
    return html`<${Graphs} live=${data} urls=${names.map((name) => path('hosts', name, 'history'))} cpus=${data?.cpus} memory=${data?.memory}
        gaps=${incomplete ? 'Offline hosts aren’t included.' : ''}
        cpu=${[['User', 'cpu_user'], ['System', 'cpu_system'], ['Steal', 'cpu_steal']]}
        disk=${[['Read', 'disk_read'], ['Write', 'disk_written']]} net=${NET} />`;
}

export function MachineGraphs({ machine, runs }) {
    const [data] = useSeries(runs ? [path('machines', machine.uuid, 'stats')] : []);
    return html`<${Graphs} live=${data} runs=${runs} urls=${[path('machines', machine.uuid, 'history')]} cpus=${machine.cpus} memory=${machine.memory}
        cpu=${[['Used', 'cpu'], ['CPU wait', 'cpu_steal']]} disk=${[['Read + write', 'disk']]} net=${NET} />`;
}

// Returns the last sample of each machine that runs, by its UUID. `wanted(host)` says which hosts are asked.
export function useMachineNumbers(wanted) {
    const up = (useTopic(hosts) || []).filter((host) => wanted(host) && ['alive', 'drained'].includes(host.state));
    const list = useSeries(up.map(({ name }) => path('hosts', name, 'stats')));
    return useMemo(() => new Map(list.flatMap(({ machines = [] }) => [...machines])), [list.map((one) => one.time_ms.at(-1)).join()]);
}
