// What people call machines, hosts and tenants.
import { session } from '../session.js';

// The name of a new machine or tenant.
export const NAME = /^[a-z0-9][a-z0-9._-]{0,39}$/;

// Who sees the whole cluster also sees whose machine it is.
export const fullName = ({ tenant, name }) => (tenant && !session.value.tenant ? `${tenant}/${name}` : name);

// A drain has finished when the host is empty.
export function hostState(host) {
    if (host.state === 'alive' && host.health === 'degraded') return 'degraded';
    return host.state === 'drained' && host.machines ? 'draining' : host.state;
}
