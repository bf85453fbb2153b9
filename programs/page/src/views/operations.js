// Changes that take a while: what is under way, and how the others ended.
import { html } from '../html.js';
import { get, path, query, request } from '../http.js';
import { machines } from '../live.js';
import { time } from '../format.js';
import { may } from '../session.js';
import { useTopic } from '../topic.js';
import { Ask, ferry } from '../parts/ask.js';
import { methodText } from '../parts/method_text.js';
import { Card, Loading, Page, Problem, State, Table } from '../parts/ui.js';
import { useAsked } from '../parts/use.js';

const SHOWN = 200;
const CANCELS = { 'vm.create': 'The machine will be stopped.', 'vm.start': 'The machine will be stopped.', 'vm.migrate': 'The machine will remain on its current host.', 'cluster.drain': 'The host will accept machines again.' };

// Those that run come first, then the newest ones.
async function readOperations() {
    const all = [];
    let page;
    do {
        page = await get('/v1/operations' + query({ after: page?.last }));
        all.push(...page.operations);
    } while (page.more);
    return all.sort((a, b) => (b.state === 'running') - (a.state === 'running') || b.begun_ms - a.begun_ms);
}

const whatOf = ({ method, name }) => `${methodText(method)} ${name}`;

const cancel = (operation, read) => ({
    title: `Cancel “${whatOf(operation)}”?`,
    text: CANCELS[operation.method],
    verb: 'Cancel operation',
    danger: true,
    command: () => ferry('cluster', 'api', 'operation.cancel', `id=${operation.id}`),
    run: () => request('DELETE', path('operations', operation.id)).then(read),
});

export function Operations() {
    const { answer, error, read } = useAsked(readOperations, [], [useTopic(machines)]);
    const row = (one) => [
        whatOf(one),
        html`<${State} of=${one.state === 'running' ? 'in progress' : one.state} />
            <p class="hint">${[one.state === 'running' && one.percent !== undefined && `${one.percent}%`, one.message].filter(Boolean).join(', ')}</p>`,
        time(one.begun_ms),
        html`<div class="row-actions">
            ${one.state === 'running' && CANCELS[one.method] && may('operator') && html`<${Ask} class="quiet" label=${`Cancel: ${whatOf(one)}`} dialog=${() => cancel(one, read)}>Cancel<//>`}
        </div>`,
    ];
    return html`<${Page} title="Operations" note=${answer?.length > SHOWN ? `Latest ${SHOWN} from the last 24 hours` : 'Last 24 hours'}>
        ${error && html`<${Problem} error=${error} again=${read} />`}
        ${!answer && !error && html`<${Loading} />`}
        ${answer && html`<${Card}><${Table} label="List of operations" columns=${['Operation', 'State', 'Started', '']} rows=${answer.slice(0, SHOWN).map(row)} none="No recent operations." /><//>`}
    <//>`;
}
