// The page with the invented cluster of mock.mjs: 10,000 machines, small screens, the keyboard, roles.
import { readFileSync } from 'node:fs';
import { Browser, PHONE, axeFinds, check, expect, serve } from './browser.mjs';

const MACHINES = 10000;
const VIEWS = ['', 'machines', 'machines/web', 'machines/web/console', 'machines/build/console', 'machines/web/screen', 'machines/cache/screen', 'machines/web/devices', 'machines/web/snapshots', 'machines/web/events', 'images', 'pools', 'networks', 'operations', 'hosts', 'hosts/alpha', 'events', 'cluster', 'tenants', 'tokens', 'usage', 'audit', 'new'];

// The view has what it shows.
async function ready(page) {
    await page.locator('h1').waitFor();
    await page.locator('.loading').waitFor({ state: 'detached' });
}

const browser = await Browser.start(await serve({}, MACHINES));

// ---- the long list ----

const page = await browser.open();
await browser.go(page, 'machines');
await check('a list of 10,000 machines is complete', () => page.getByText('10,000 machines').waitFor());
const rows = () => page.locator('[role=table] [data-row]').count();
await check('but only the rows on the screen are drawn', async () => expect((await rows()) < 80, `${await rows()} rows`));
await check('its end is there after scrolling', async () => {
    await page.evaluate(() => scrollTo(0, document.body.scrollHeight));
    await page.getByRole('link', { name: 'wiki' }).waitFor();
});
await check('scrolling never shows an empty table', async () => {
    const gaps = await page.evaluate(async () => {
        let empty = 0;
        for (let y = 0; y < 400000; y += 20000) {
            scrollTo(0, y);
            await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
            empty += !document.elementFromPoint(innerWidth / 2, innerHeight / 2).closest('[data-row]');
        }
        return empty;
    });
    expect(!gaps, `${gaps} of 20 times`);
});
await check('a search finds one of them', async () => {
    await page.getByRole('searchbox').fill('node-04711');
    await page.getByText('1 of 10,000 machines').waitFor();
});

await check('the usage of a month can be downloaded', async () => {
    await browser.go(page, 'usage');
    const [download] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', { name: 'Download CSV' }).click()]);
    const text = readFileSync(await download.path(), 'utf8');
    expect(/^month,tenant,machine,uuid,.*\n\d{4}-\d\d,,backup,/.test(text), text.slice(0, 300));
    await browser.go(page, 'machines?q=node-04711');
});

const admin = await browser.open();
const button = (name) => admin.getByRole('button', { name, exact: true });
await check('a new token is shown once', async () => {
    await browser.go(admin, 'tokens');
    await button('New token').click();
    await admin.getByLabel('Name').fill('ci');
    await admin.getByLabel('Role').selectOption('operator');
    await admin.getByLabel('Scope').selectOption('shop');
    await button('Create').click();
    await admin.getByText(/^ferry_\d{16}_[0-9a-f]{64}$/).waitFor();
    await button('Done').click();
    await admin.getByText('Copy this token now').waitFor({ state: 'detached' });
    const row = await admin.getByRole('row', { name: /^ci/ }).textContent();
    expect(/operator.*shop/.test(row), row);
});
await check('and can be revoked', async () => {
    await button('Revoke token ci').click();
    await button('Revoke').click();
    await admin.getByRole('rowheader', { name: 'ci' }).waitFor({ state: 'detached' });
});
await check('the audit shows the newest change first', async () => {
    await browser.go(admin, 'audit');
    const first = await admin.locator('.rows-body [data-row]').first().textContent();
    expect(/Start.*refused: token 'deploy' may not do this/.test(first), first);
});
await check('and can be searched', async () => {
    await admin.getByRole('searchbox').fill('migrate mail');
    const rows = await admin.locator('.rows-body [data-row]').allTextContents();
    expect(rows.length && rows.every((text) => text.includes('Migrate mail')), rows[0]);
});
await check('the CPU time changes with one request', async () => {
    await browser.go(admin, 'machines/web');
    const sent = [];
    admin.on('request', (request) => request.method() !== 'GET' && sent.push(`${request.method()} ${new URL(request.url()).pathname.split('/').pop()}`));
    await admin.getByLabel('Weight').press('ArrowRight');
    await button('Apply').click();
    await admin.getByText('CPU settings updated').waitFor();
    expect(sent.join() === 'POST cpu', sent.join());
});
await check('an error in a dialog is shown there', async () => {
    await admin.route('**/migrate', (route) => route.fulfill({ status: 409, json: { detail: 'no other host has enough memory' } }));
    await button('Migrate').click();
    await admin.getByRole('dialog').getByRole('button', { name: 'Migrate' }).click();
    await admin.getByRole('dialog').getByText('no other host has enough memory').waitFor();
    await admin.keyboard.press('Escape');
});
await check('a machine that couldn’t start again isn’t stopped', async () => {
    await admin.route('**/restart', (route) => route.fulfill({ status: 409, json: { detail: 'it couldn’t start again: its disk is missing' } }), { times: 1 });
    await button('Restart').click();
    await admin.getByRole('dialog').getByRole('button', { name: 'Restart' }).click();
    await admin.getByRole('dialog').getByText('its disk is missing').waitFor();
    await admin.keyboard.press('Escape');
});
await check('a restart says what it waits for', async () => {
    let hold;
    const held = new Promise((done) => (hold = done));
    await admin.route('**/restart', hold);
    await button('Restart').click();
    await admin.getByRole('dialog').getByRole('button', { name: 'Restart' }).click();
    await admin.getByText('Waiting for the guest to shut down').waitFor();
    await (await held).abort(); // or the request continues when the page closes, and later checks find the machine restarting
    await admin.getByRole('dialog').getByRole('alert').waitFor();
    await admin.keyboard.press('Escape');
});
await check('a machine that has failed shows its last output, without control sequences', async () => {
    await browser.go(admin, 'machines/build');
    await admin.getByRole('link', { name: 'View console log' }).click();
    const text = await admin.getByRole('region', { name: 'Console log' }).textContent();
    expect(text.startsWith('[    0.000000] Linux version') && text.endsWith('Unable to mount root fs'), text);
    expect(text.includes('\n[  OK  ] Reached target Multi-User System.\nChecking the disk: 100 %\n'), text);
});

await check('a replicated machine shows its replica, and the lag is kept up to date', async () => {
    await browser.go(admin, 'machines/database');
    await admin.getByText('alpha, 3 s').waitFor();
    await admin.route('**/replicas?*', (route) => route.fulfill({ json: { replicas: [{ summary: 'alpha, behind 4 min' }] } }));
    await admin.getByText('alpha, behind 4 min').waitFor();
});
await check('and other machines have no such line', async () => {
    await browser.go(admin, 'machines/mail');
    await admin.getByRole('heading', { name: 'mail' }).waitFor();
    await admin.getByText('Restart policy').waitFor();
    expect(!(await admin.getByText('Replica', { exact: true }).count()), 'it has one');
});

await check('a certificate that expires soon is a problem', async () => {
    const overview = await browser.open();
    await browser.go(overview, '');
    await overview.locator('.problems').getByText('expires in 5 days').waitFor();
    await overview.close();
});
await check('all machines that need attention can be listed', async () => {
    await browser.go(admin, 'machines');
    await admin.getByLabel('State').selectOption('attention');
    await admin.getByText('2 of 10,000 machines').waitFor();
    await admin.getByRole('link', { name: 'build' }).waitFor();
    await admin.getByRole('link', { name: 'search' }).waitFor();
    await admin.getByText('stuck: no host has 128 GiB').waitFor({ state: 'attached' });
});
await admin.close(); // an open page asks for live numbers, which slows the other checks down

await check('when a lost connection is back, so is what a view has missed', async () => {
    const cut = await browser.open();
    await cut.route(/\/v1\/(events|usage)/, (route) => route.abort());
    await browser.go(cut, 'usage');
    await cut.getByRole('button', { name: 'Try again' }).waitFor();
    await cut.getByText('Connection lost').waitFor();
    await cut.unrouteAll();
    await cut.getByRole('button', { name: 'Download CSV' }).waitFor();
    await cut.getByText('Connection lost').waitFor({ state: 'detached' });
    await cut.close();
});

await check('a connection that dies without a word is noticed', async () => {
    const cut = await browser.open();
    await cut.clock.install();
    await browser.go(cut, 'machines');
    await cut.getByText('10,000 machines').waitFor();
    await cut.route(/\/v1\//, () => {}); // no answer, and no error
    await cut.clock.fastForward(41_000);
    await cut.getByText('Connection lost').waitFor();
    await cut.getByRole('link', { name: 'Usage' }).click();
    await cut.clock.fastForward(21_000);
    await cut.getByText('server isn’t responding').waitFor();
    await cut.close();
});
await check('a long line on a console has no width of one pixel to be laid out in', async () => {
    const open = await browser.open();
    await browser.go(open, 'machines/web/console');
    await open.locator('.xterm .live-region').waitFor({ state: 'attached' });
    const wrap = await open.locator('.xterm .live-region').evaluate((element) => getComputedStyle(element).overflowWrap);
    expect(wrap === 'normal', wrap);
    await open.close();
});

// ---- the keyboard ----

await check('Enter opens the machine that has the focus', async () => {
    await page.getByRole('link', { name: 'node-04711' }).focus();
    await page.keyboard.press('Enter');
    await page.getByRole('heading', { name: 'node-04711', level: 1 }).waitFor();
});
await check('a dialog keeps the focus, and Escape returns it', async () => {
    await page.getByRole('button', { name: 'Migrate' }).press('Enter');
    const dialog = page.getByRole('dialog');
    for (let i = 0; i < 8; i++) await page.keyboard.press('Tab');
    expect(await dialog.evaluate((element) => element.contains(document.activeElement) || document.activeElement === document.body), 'the focus left the dialog');
    await page.keyboard.press('Escape');
    await dialog.waitFor({ state: 'detached' });
    expect((await page.evaluate(() => document.activeElement.textContent)).trim() === 'Migrate', 'the focus is elsewhere');
});

await page.close();

// ---- people who see or hear the page in other ways ----

for (const colorScheme of ['light', 'dark'])
    await check(`axe finds nothing to improve in any view (${colorScheme})`, async () => {
        const reader = await browser.open({ colorScheme, reducedMotion: 'reduce' });
        const found = [];
        for (const view of VIEWS) {
            await browser.go(reader, view);
            await ready(reader);
            found.push(...(await axeFinds(reader, view || 'overview')));
        }
        await reader.close();
        expect(!found.length, found.join('\n'));
    });

// ---- all views on a phone ----

// With the longest names and reasons.
const phones = await Browser.start(await serve({ LONG: '1' }, MACHINES));
const phone = await phones.open({ ...PHONE, reducedMotion: 'reduce' });
await check('no view is wider than a phone', async () => {
    const wide = [];
    for (const view of VIEWS) {
        await phones.go(phone, view);
        await ready(phone);
        if (await phone.evaluate(() => document.documentElement.scrollWidth > innerWidth)) wide.push(view);
    }
    expect(!wide.length, wide.join(', '));
});
await check('axe finds nothing to improve in any view (360 pixels)', async () => {
    const found = [];
    for (const view of VIEWS) {
        await phones.go(phone, view);
        await ready(phone);
        found.push(...(await axeFinds(phone, view || 'overview')));
    }
    expect(!found.length, found.join('\n'));
});
await phones.chromium.close();
browser.faults.push(...phones.faults);

// ---- roles ----

const ACTIONS = ['Pause', 'Resize', 'Restart', 'Edit rules', 'Stop', 'Reset', 'Migrate', 'Delete', 'Apply', 'Remove screen'];
const viewers = await Browser.start(await serve({ ROLE: 'viewer' }, MACHINES));
const viewer = await viewers.open();
await check('a viewer sees no buttons that change a machine', async () => {
    await viewers.go(viewer, 'machines/web');
    await viewer.getByRole('heading', { name: 'web', level: 1 }).waitFor();
    await viewer.getByText('CPU time').waitFor();
    for (const name of ACTIONS) expect(!(await viewer.getByRole('button', { name, exact: true }).count()), name);
});
await check('but what it prints', async () => {
    await viewer.getByRole('link', { name: 'Console', exact: true }).click();
    await viewer.getByText('requires the operator role').waitFor();
    await viewer.getByText('Unable to mount root fs').waitFor();
});
await check('signing out needs an answer, because the cookie would stay', async () => {
    await viewer.route('**/session', (route) => route.abort());
    await viewer.getByRole('button', { name: 'Sign out' }).click();
    await viewer.getByText('server isn’t responding').waitFor();
    await viewer.unroute('**/session');
    await Promise.all([viewer.waitForEvent('load'), viewer.getByRole('button', { name: 'Sign out' }).click()]);
    await viewer.getByLabel('Token').waitFor();
});
await check('a session that ends elsewhere also ends here', async () => {
    await viewer.getByLabel('Token').fill('any');
    await viewer.getByRole('button', { name: 'Sign in' }).click();
    await viewer.getByRole('heading', { name: 'Overview' }).waitFor();
    await viewer.request.delete(`${viewers.base}/v1/session`);
    await viewers.go(viewer, 'usage');
    await viewer.getByText('signed out').waitFor();
});
await viewers.chromium.close();
browser.faults.push(...viewers.faults);
const tenants = await Browser.start(await serve({ ROLE: 'operator', TENANT: 'shop' }, MACHINES));
const tenant = await tenants.open();
await check('people of a tenant see their machines, and no hosts', async () => {
    await tenants.go(tenant, '');
    await tenant.getByRole('heading', { name: 'Machines' }).waitFor();
    await tenant.getByRole('link', { name: 'backup' }).waitFor();
    expect(!(await tenant.getByText('not for tenants').count()), 'an error is shown');
    expect(!(await tenant.getByRole('link', { name: 'Cluster' }).count()), 'the cluster is offered');
});
await check('their machines have no links to hosts', async () => {
    await tenant.getByRole('link', { name: 'backup' }).click();
    await tenant.getByRole('heading', { name: 'Details' }).waitFor();
    expect(!(await tenant.locator('main a[href*="hosts"]').count()), 'there is one');
});
await tenants.chromium.close();
browser.faults.push(...tenants.faults);
await browser.end();
