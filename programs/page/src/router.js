// The view and its arguments are in the address after "#", so the server only has to know "/".
import { query } from './http.js';
import { Topic, useTopic } from './topic.js';

function read() {
    const [where, search = ''] = location.hash.replace(/^#\/?/, '').split('?');
    let parts;
    try {
        parts = where.split('/').filter(Boolean).map(decodeURIComponent);
    } catch {
        parts = []; // a broken address: the overview
    }
    return { parts, search: new URLSearchParams(search) };
}

const route = new Topic(read());
addEventListener('hashchange', () => route.set(read()));

export const useRoute = () => useTopic(route);

export function to(...parts) {
    return '#/' + parts.map(encodeURIComponent).join('/');
}

// Names are unique within a tenant only.
export const toMachine = (machine, ...more) => to('machines', machine.tenant ? machine.uuid : machine.name, ...more);

export function go(...parts) {
    location.hash = to(...parts);
}

// Changes the part after "?" without a new step in the browser's history.
export function setSearch(values) {
    const [where] = location.hash.split('?');
    history.replaceState(null, '', (where || '#/') + query(values));
    route.set(read());
}
