// Sliders for a machine's share of CPU time. Changes are valid immediately.
import { html, useEffect, useState } from '../html.js';
import { path, request } from '../http.js';
import { refreshSoon } from '../live.js';
import { mayHosts } from '../session.js';
import { Command, ferry } from './ask.js';
import { fullName } from './names.js';
import { Action, Card, Facts, Field } from './ui.js';

const WEIGHTS = [10, 20, 50, 75, 100, 150, 200, 300, 400, 600, 800, 1000];
const STEP = 5; // percent of a CPU

const capOf = (settings) => parseFloat(settings.cap) || 0; // "150%"; 0: none
const weightText = (weight) => (weight === 100 ? '100 (default)' : `${weight} (${weight > 100 ? `${weight / 100}×` : `${weight}% of`} the default share)`);
const capText = (cap) => (cap ? `${cap}% of one CPU` : 'Unlimited');

function nearest(weight) {
    let best = 0;
    WEIGHTS.forEach((one, i) => Math.abs(Math.log(one / weight)) < Math.abs(Math.log(WEIGHTS[best] / weight)) && (best = i));
    return best;
}

async function save(machine, weight, cap) {
    await request('POST', path('machines', machine.uuid, 'cpu'), { cpu_time: { weight, cap: cap ? `${cap}%` : 'none' } });
    refreshSoon(machine.uuid);
}

export function CpuTime({ machine }) {
    const settings = machine.description?.cpu_time || {};
    const stored = [settings.weight || 100, capOf(settings)];
    const [[weight, cap], set] = useState(stored);
    useEffect(() => set(stored), stored);
    if (!mayHosts()) // the hosts' CPUs are shared with others
        return html`<${Card} title="CPU time"><${Facts} of=${[['Weight', weightText(stored[0])], ['Limit', capText(stored[1])]]} /><//>`;
    const most = machine.cpus * 100;
    const changed = weight !== stored[0] || cap !== stored[1];
    return html`<${Card} title="CPU time" class="sliders">
        <${Field} label="Weight" hint=${weightText(weight)}>
            ${(field) => html`<input ...${field} type="range" min="0" max=${WEIGHTS.length - 1} value=${nearest(weight)} aria-valuetext=${weightText(weight)}
                onInput=${(event) => set([WEIGHTS[event.target.value], cap])} />`}
        <//>
        <${Field} label="Limit" hint=${capText(cap)}>
            ${(field) => html`<input ...${field} type="range" min=${STEP} max=${most + STEP} step=${STEP} value=${cap || most + STEP} aria-valuetext=${capText(cap)}
                onInput=${(event) => set([weight, event.target.value > most ? 0 : Number(event.target.value)])} />`}
        <//>
        ${changed && html`<${Command} of=${ferry('vm', 'set', fullName(machine), '--cpu-weight', weight, '--cpu-cap', cap ? `${cap}%` : 'none')} />`}
        <div class="row-of-buttons">
            <${Action} class="main" disabled=${!changed} run=${() => save(machine, weight, cap)} done="CPU settings updated.">Apply<//>
            <button type="button" disabled=${!changed} onClick=${() => set(stored)}>Revert</button>
        </div>
    <//>`;
}
