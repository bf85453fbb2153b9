// Live numbers of hosts and machines, and their graphs. The server keeps the last minutes, so that graphs are full at
// once, and the page then asks for what is new.
import { html, useEffect, useMemo } from '../html.js';
import { get, path, query } from '../http.js';
import { bytes, percent, rate } from '../format.js';
import { Topic, useTopic } from '../topic.js';
import { Chart } from './chart.js';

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
function append(old, { samples, cpus, memory, certificate_ends = old?.certificate_ends }) {
    const joined = { cpus, memory, certificate_ends };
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

// ---- graphs ----

const TITLES = ['CPU', 'Memory', 'Disk', 'Network'];

function Waiting() {
    return html`<div class="charts" aria-busy="true"><div>
        ${TITLES.map((title) => html`<figure key=${title} class="chart waiting"><figcaption><h2>${title}</h2></figcaption><div class="plot"></div><ul class="legend"><li>Waiting for numbers</li></ul></figure>`)}
    </div></div>`;
}

// `cpu`, `disk` and `net`: [[name, column]...]; CPU times are in thousandths of a CPU.
function Graphs({ data, cpus, memory, cpu, disk, net }) {
    const times = useMemo(() => (data ? data.time_ms.map((ms) => ms / 1000) : []), [data?.time_ms]);
    if (times.length < 2) return html`<${Waiting} />`;
    const share = (value) => percent(value / 1000 / cpus);
    const lines = (list) => list.map(([name, column], i) => ({ name, color: 'abc'[i], values: data[column] }));
    const used = data.memory_used.at(-1);
    const busy = cpu.filter(([, column]) => column !== 'cpu_steal').reduce((all, [, column]) => all + data[column].at(-1), 0);
    return html`<div class="charts"><div>
        <${Chart} title="CPU" times=${times} stacked max=${cpus * 1000} format=${share} now=${share(busy)} series=${lines(cpu)} />
        <${Chart} title="Memory" times=${times} stacked max=${memory} format=${bytes} now=${percent(used / memory)} series=${lines([['Used', 'memory_used']])} />
        <${Chart} title="Disk" times=${times} least=${65536} format=${rate} series=${lines(disk)} />
        <${Chart} title="Network" times=${times} least=${65536} format=${rate} series=${lines(net)} />
    </div></div>`;
}

const NET = [['Received', 'net_received'], ['Sent', 'net_sent']];

// When the certificates of hosts expire, by their names.
export function useCertificates(names) {
    const list = useTopic(useMemo(() => combine(names.map((name) => seriesOf(path('hosts', name, 'stats')).topic)), [names.join(' ')]));
    return Object.fromEntries(names.map((name, i) => [name, list[i]?.certificate_ends]));
}

// Of one host, or the sum of several.
export function HostGraphs({ names }) {
    const list = useSeries(names.map((name) => path('hosts', name, 'stats')));
    const data = useMemo(() => sum(list), [list.map((one) => one.time_ms.at(-1)).join()]);
    return html`<${Graphs} data=${data} cpus=${data?.cpus} memory=${data?.memory}
        cpu=${[['User', 'cpu_user'], ['System', 'cpu_system'], ['Steal', 'cpu_steal']]}
        disk=${[['Read', 'disk_read'], ['Written', 'disk_written']]} net=${NET} />`;
}

export function MachineGraphs({ machine }) {
    const [data] = useSeries([path('machines', machine.uuid, 'stats')]);
    return html`<${Graphs} data=${data} cpus=${machine.cpus} memory=${machine.memory}
        cpu=${[['Used', 'cpu'], ['Waited for a CPU', 'cpu_steal']]} disk=${[['Read and written', 'disk']]} net=${NET} />`;
}
