// The age of a machine's last good backup, and its schedules. Its host makes backups in the background.
import { html, useEffect } from '../html.js';
import { path } from '../http.js';
import { duration, sentence } from '../format.js';
import { may } from '../session.js';
import { Ask, ferry } from './ask.js';
import { change } from './machine_actions.js';
import { fullName } from './names.js';
import { Card, Facts, Problem } from './ui.js';
import { useAnswer } from './use.js';

const BUSY_MS = 1000;
const IDLE_MS = 60000;

const create = (machine, locations, read) => ({
    title: `Back up ${machine.name}`,
    text: 'Creates a point-in-time backup of the disks without stopping the machine.',
    verb: 'Back up',
    fields: [{ key: 'location', label: 'Repository', initial: locations[0], options: locations.map((location) => [location, location]) }],
    command: ({ location }) => ferry('vm', 'backup', fullName(machine), '--to', location),
    run: (values) => change(machine, 'backup', values).finally(read),
});

// A machine's own schedule replaces the repository's schedule for all machines.
function describeSchedules(machine, locations, schedules = []) {
    const find = (location, name) => schedules.find((one) => one.location === location && one.machine === name);
    const own = locations.map((location) => find(location, fullName(machine)) || find(location, '')).filter(Boolean);
    return own.map(({ every_ms }) => `every ${duration(every_ms).replace(' 0 min', '')}`).join(', ') || undefined;
}

export function Backups({ machine }) {
    const { answer: status, error, read } = useAnswer(path('machines', machine.uuid, 'backup'), [machine.state]);
    const repositories = useAnswer(path('backup-repositories')).answer?.repositories || [];
    const schedules = useAnswer(path('backup-schedules')).answer?.schedules;
    useEffect(() => {
        const timer = setTimeout(read, status?.job ? BUSY_MS : IDLE_MS);
        return () => clearTimeout(timer);
    }, [status]);
    if (error) return html`<${Card} title="Backups"><${Problem} error=${error} again=${read} /><//>`;
    if (!status) return null;
    const locations = repositories.filter(({ tenant }) => !tenant || tenant === machine.tenant).map(({ location }) => location);
    const mayBegin = may('operator') && locations.length > 0 && !status.job && !status.loss;
    const note = status.loss ? `${status.loss.text} ${status.loss.action}` : status.job ? 'Backup in progress.' : status.failure && sentence(`the last backup failed: ${status.failure}`);
    return html`<${Card} title="Backups" actions=${mayBegin && html`<${Ask} dialog=${() => create(machine, locations, read)}>Back up now<//>`}>
        <${Facts}
            of=${[
                ['Last successful backup', status.good_ms ? `${duration(Math.max(Date.now() - status.good_ms, 1000))} ago` : 'none'],
                ['Repository', status.location || undefined],
                ['Schedule', describeSchedules(machine, locations, schedules)],
            ]}
        />
        ${note && html`<p class="muted">${note}</p>`}
    <//>`;
}
