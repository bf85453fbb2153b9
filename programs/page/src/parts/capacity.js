// What hosts have left for machines. The cluster decides about places: the page only gives hints with these.
import { bytes } from '../format.js';

// What its machines may have together, with the overcommit that an operator allows.
export const limitOf = (host, what) => (host[what] * (host[`${what === 'cpus' ? 'cpu' : what}_ratio`] || 1000)) / 1000;

export const freeMemory = (host) => Math.max(limitOf(host, 'memory') - host.memory_used - host.memory_reserved, 0);

// The pools of these hosts that clients may use, each once. Shared ones come first.
export function poolsOf(list) {
    const pools = new Map(list.flatMap((host) => host.pools || []).filter((pool) => !pool.closed).map((pool) => [pool.name, pool]));
    return [...pools.values()].sort((a, b) => Boolean(b.shared) - Boolean(a.shared));
}

// A pool that isn't shared has another size on each host.
export const poolText = ({ name, shared, free }) => `${name} (${shared ? `shared${free ? `, ${bytes(free)} free` : ''}` : 'local'})`;

// As options of a field.
export const networksOf = (list) => [...new Set(list.flatMap((host) => host.nets || []))].map((name) => [name, name]);
