// Chromium for tests of the web page. Prints TAP, and collects what the page must never do: break the content security
// policy, ask another server, or throw errors.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { accessSync, constants, readFileSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { chromium } from '../../programs/page/node_modules/playwright-core/index.mjs';

const QUIET = ['--disable-gpu', '--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync'];
export const LIMIT_MS = 60_000; // for everything that should come to be so
export const PHONE = { viewport: { width: 360, height: 740 }, isMobile: true, hasTouch: true };

function find(...names) {
    for (const directory of process.env.PATH.split(delimiter))
        for (const name of names) {
            try {
                accessSync(join(directory, name), constants.X_OK);
                return join(directory, name);
            } catch {
                // in the next one
            }
        }
    throw new Error(`none of these is in PATH: ${names.join(', ')}`);
}

let failed = 0;

export function report(what, good, detail = '') {
    console.log(`${good ? 'ok' : 'not ok'} - ${what}`);
    if (good) return;
    failed++;
    for (const line of String(detail).split('\n').slice(0, 12)) console.log(`# ${line}`);
}

// `work` throws if it isn't so.
export async function check(what, work) {
    try {
        await work();
        report(what, true);
    } catch (error) {
        report(what, false, error.message);
    }
}

export function expect(good, text) {
    if (!good) throw new Error(text);
}

// Starts mock.mjs, and returns its address.
export async function serve(environment, machines = 0) {
    const mock = spawn(process.execPath, [fileURLToPath(new URL('mock.mjs', import.meta.url)), '0', String(machines)], {
        env: { ...process.env, ...environment },
        stdio: ['ignore', 'pipe', 'inherit'],
    });
    process.on('exit', () => mock.kill());
    const [address] = await once(mock.stdout, 'data');
    return String(address).trim();
}

const axe = readFileSync(new URL('../../programs/page/node_modules/axe-core/axe.min.js', import.meta.url), 'utf8');

// Returns a line for each thing that axe-core finds on the page, or in its element `within`.
export async function axeFinds(page, name, within = 'html') {
    if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe);
    const { violations } = await page.evaluate((selector) => window.axe.run(selector === 'html' ? document : selector), within);
    return violations.flatMap(({ id, nodes }) => nodes.map((node) => `${name}: ${id}: ${node.html}`));
}

export class Browser {
    faults = [];

    static async start(base) {
        const browser = new Browser();
        browser.base = base;
        browser.chromium = await chromium.launch({ executablePath: find('chromium', 'chromium-browser', 'google-chrome'), args: QUIET });
        return browser;
    }

    async open(options = {}) {
        const context = await this.chromium.newContext({ ignoreHTTPSErrors: true, ...options });
        const page = await context.newPage();
        page.setDefaultTimeout(LIMIT_MS);
        page.on('pageerror', (error) => this.faults.push(error.stack));
        page.on('console', (message) => /Content Security Policy/.test(message.text()) && this.faults.push(message.text()));
        page.on('request', (request) => {
            if (!request.url().startsWith(this.base) && !/^(data|blob):/.test(request.url())) this.faults.push(`asks ${request.url()}`);
        });
        return page;
    }

    // The view is there afterwards, but not yet what it asks the server for.
    async go(page, view) {
        if (!page.url().startsWith(this.base)) return void (await page.goto(`${this.base}/#/${view}`));
        await page.evaluate((hash) => new Promise((done) => {
            if (location.hash === hash) return done();
            addEventListener('hashchange', () => done(), { once: true });
            location.hash = hash;
        }), `#/${view}`);
    }

    async end() {
        await this.chromium.close();
        report('the page has no errors, keeps to the content security policy, and asks no other server', !this.faults.length, this.faults.join('\n'));
        process.exit(failed ? 1 : 0);
    }
}
