// Events in words.
import { time } from '../format.js';
import { tone } from './ui.js';

const MIGRATION = {
    reserved: (event) => `migration to ${event.target} started`,
    incoming: (event) => `${event.target} is ready to receive the machine`,
    switching: (event) => `copying memory to ${event.target}`,
    done: (event) => `migrated to ${event.host}`,
    aborted: (event) => `migration to ${event.target} aborted`,
};

function owner(event) {
    if (event.replica_ms) return `started on ${event.host} from its replica as of ${time(event.replica_ms)}`;
    if (event.migration) return (MIGRATION[event.migration] || (() => `migration: ${event.migration}`))(event);
    if (event.stage === 'assigned') return `assigned to ${event.host}`;
    if (event.stage === 'started') return `started on ${event.host} (epoch ${event.epoch})`;
    return 'not running on any host';
}

const TEXTS = {
    desired: (event) => (event.migrate_to ? `migration to ${event.migrate_to} requested${event.reason ? `: ${event.reason}` : ''}` : event.desired === 'running' ? 'desired state: running' : 'desired state: stopped'),
    owner,
    state: (event) => `${event.state}${event.host && event.state === 'running' ? ` on ${event.host}` : ''}${event.reason ? `: ${event.reason}` : ''}`,
    verdict: (event) => `${event.schedule ? `backup schedule ${event.schedule} is ` : ''}${event.verdict.replace('-', ' ')}${event.reason ? `: ${event.reason}` : ''}`,
    delete: () => 'deletion started',
    gone: () => 'deleted',
    cleanup: (event) => `waiting for ${(event.hosts || []).join(', ')} to confirm cleanup`,
    'cleaned-up': () => 'cleanup confirmed by all hosts',
    'declared-dead': (event) => `${event.host} declared dead by an operator`,
    'host-joined': () => 'joined the cluster',
    'host-changed': (event) => {
        if (event.reason) return `unhealthy: ${event.reason}`;
        return event.draining ? 'draining' : 'accepting machines';
    },
    'host-removed': () => 'removed from the cluster',
    'host-dead': () => 'host lost: stopped renewing its lease',
    'host-alive': () => 'host is up',
    'host-copied': (event) => `duplicate host rejected: ${event.address} is running from a copy of this host’s disk`,
};

export function describe(event) {
    return TEXTS[event.event]?.(event) || event.text || event.event;
}

export function toneOf(event) {
    if (event.event === 'state') return tone(event.state) === 'bad' ? 'bad' : '';
    if (event.event === 'verdict') return ['stuck', 'unknown'].includes(event.verdict) ? 'bad' : '';
    return ['declared-dead', 'host-dead', 'host-copied'].includes(event.event) || event.migration === 'aborted' ? 'bad' : '';
}
