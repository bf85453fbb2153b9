// Events in words.
import { tone } from './ui.js';

const MIGRATION = {
    reserved: (event) => `migration to ${event.target} begins`,
    incoming: (event) => `${event.target} is ready to receive it`,
    switching: (event) => `memory goes to ${event.target}`,
    done: (event) => `migrated to ${event.host}`,
    aborted: (event) => `migration to ${event.target} was aborted`,
};

function owner(event) {
    if (event.migration) return (MIGRATION[event.migration] || (() => `migration: ${event.migration}`))(event);
    if (event.stage === 'assigned') return `assigned to ${event.host}`;
    if (event.stage === 'started') return `${event.host} runs it (epoch ${event.epoch})`;
    return 'no host runs it';
}

const TEXTS = {
    desired: (event) => (event.migrate_to ? `should migrate to ${event.migrate_to}${event.reason ? `, because ${event.reason}` : ''}` : event.desired === 'running' ? 'should run' : 'should be stopped'),
    owner,
    state: (event) => `${event.state}${event.host && event.state === 'running' ? ` on ${event.host}` : ''}${event.reason ? `: ${event.reason}` : ''}`,
    verdict: (event) => `${event.schedule ? `the backup schedule ${event.schedule} ` : ''}is ${event.verdict.replace('-', ' ')}${event.reason ? `: ${event.reason}` : ''}`,
    delete: () => 'is being deleted',
    gone: () => 'deleted',
    cleanup: (event) => `${(event.hosts || []).join(', ')} must still confirm the cleanup`,
    'cleaned-up': () => 'all hosts have confirmed the cleanup',
    'declared-dead': (event) => `an operator has declared ${event.host} dead`,
    'host-joined': () => 'joined the cluster',
    'host-changed': (event) => {
        if (event.reason) return `isn’t healthy: ${event.reason}`;
        return event.draining ? 'is being drained' : 'accepts machines';
    },
    'host-removed': () => 'was removed from the cluster',
    'host-dead': () => 'is lost: it has stopped renewing its lease',
    'host-alive': () => 'is up',
    'host-copied': (event) => `exists twice: ${event.address} has a copy of its disk and was refused`,
};

export function describe(event) {
    return TEXTS[event.event]?.(event) || event.text || event.event;
}

export function toneOf(event) {
    if (event.event === 'state') return tone(event.state) === 'bad' ? 'bad' : '';
    if (event.event === 'verdict') return ['stuck', 'unknown'].includes(event.verdict) ? 'bad' : '';
    return ['declared-dead', 'host-dead', 'host-copied'].includes(event.event) || event.migration === 'aborted' ? 'bad' : '';
}
