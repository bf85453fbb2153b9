// Who uses the page, and what they may do.
import { get, onSignedOut, request } from './http.js';
import { start, stop } from './live.js';
import { Topic } from './topic.js';

const RANKS = ['viewer', 'operator', 'admin'];

export const session = new Topic(undefined); // undefined: not known yet; null: not signed in; {name, role, tenant}

export function may(role) {
    return RANKS.indexOf(session.value?.role) >= RANKS.indexOf(role);
}

// What concerns the hosts isn't for people of a tenant.
export const mayHosts = () => may('operator') && !session.value.tenant;

function begin(who) {
    session.set(who);
    start();
}

export async function resume() {
    try {
        begin(await get('/v1/session'));
    } catch (error) {
        if (error.status !== 401 && error.status !== 403) throw error;
        session.set(null);
    }
}

export async function signIn(token) {
    await request('POST', '/v1/session', { token });
    begin(await get('/v1/session'));
}

// Without an answer the browser still has its cookie, so the user must hear of the error.
export async function signOut() {
    await request('DELETE', '/v1/session').catch((error) => {
        if (error.status !== 401) throw error; // the session already expired
    });
    location.replace('/'); // so that nothing of the session stays in memory
}

let signedOut = false; // by the server, or in another tab

export const wasSignedOut = () => signedOut;

onSignedOut(() => {
    signedOut = true;
    stop();
    session.set(null);
});
