// Run by cluster.sh: cluster.mjs ADDRESS. Descriptor 3 takes the name of a host that should lose its power.
import { writeSync } from 'node:fs';
import { Browser, LIMIT_MS, check, expect } from './browser.mjs';

const { FERRY_TOKEN, FERRY_GUEST, FERRY_SCREENSHOTS } = process.env;
const NAME = 'web';

const browser = await Browser.start(process.argv[2]);
const page = await browser.open();
const button = (name) => page.getByRole('button', { name, exact: true });
const heading = (name) => page.getByRole('heading', { name, exact: true });
const state = (text) => page.locator('.page-head .state').getByText(text).waitFor();
const hostNow = async () => (await page.locator('.facts a[href*="hosts/"]').textContent()).trim();

const confirm = async (name) => {
    await page.getByRole('dialog').getByRole('button', { name, exact: true }).click();
    await page.getByRole('dialog').waitFor({ state: 'detached' });
};

// For people who work on the page.
async function picture(name) {
    if (FERRY_SCREENSHOTS) await page.screenshot({ path: `${FERRY_SCREENSHOTS}/${name}.png`, fullPage: true });
}

// ---- signing in ----

await browser.go(page, '');
await check('a wrong token is refused, with the reason', async () => {
    await page.getByLabel('Token').fill('wrong');
    await button('Sign in').click();
    await page.locator('.error').waitFor();
});
await check('a token lets one in', async () => {
    await page.getByLabel('Token').fill(FERRY_TOKEN);
    await button('Sign in').click();
    await page.getByText('on 3 hosts').waitFor();
});
if (await page.getByLabel('Token').count()) await browser.end(); // nothing else can work
await check('the overview shows no problems', () => page.locator('.all-well').waitFor());
await check('there are live numbers', () => page.locator('.chart canvas').first().waitFor());
await picture('overview');

// ---- a new machine ----

await check('a machine is created from an image', async () => {
    await page.getByRole('link', { name: 'New machine' }).click();
    await page.getByLabel('Name').fill(NAME);
    await page.getByLabel('Image').selectOption('test:1');
    await page.getByText('More options').click();
    await page.getByLabel('Memory').fill('64M');
    await page.getByLabel('Network').selectOption('none');
    await page.getByLabel('Kernel', { exact: true }).fill(FERRY_GUEST);
    await page.getByLabel('Kernel parameters').fill('test=input');
    await button('Create').click();
    await heading(NAME).waitFor();
});
await check('its state becomes "running" by itself', () => state('running'));
await check('it is shown as protected', () => page.getByText(/^Protected against the loss of its host/).waitFor());
await picture('machine');

// ---- the console ----

const screen = page.locator('.xterm-rows');
await check('its console shows what the guest has printed', async () => {
    await page.getByRole('link', { name: 'Console', exact: true }).click();
    await page.getByText('Connected').waitFor();
    await screen.getByText('input ready').waitFor();
});
await check('the guest gets what is typed', async () => {
    await page.keyboard.type('hello');
    await page.keyboard.press('Enter');
    await screen.getByText('line="hello"').waitFor();
});
await check('and what is pasted', async () => {
    await page.context().grantPermissions(['clipboard-read', 'clipboard-write']);
    await page.evaluate(() => navigator.clipboard.writeText('one\ntwo\n'));
    await button('Paste').click();
    await screen.getByText('line="two"').waitFor();
});
await picture('console');

// ---- the screen ----

// The test guest draws nothing, and takes no keys.
const drawn = () =>
    page.waitForFunction(() => {
        const canvas = document.querySelector('.display canvas');
        return canvas?.width === 640 && String(canvas.getContext('2d').getImageData(639, 479, 1, 1).data) === '0,0,0,255';
    });
await check('it gets a screen, which is shown', async () => {
    await page.getByRole('link', { name: 'Screen' }).click();
    await button('Add screen').click();
    await page.getByLabel('Restart now').check();
    await confirm('Add');
    await drawn();
});
await check('the clipboard is typed, as far as the guest takes it', async () => {
    await button('Paste as keystrokes').click();
    await page.getByText('isn’t accepting keyboard input').waitFor();
});
// tests/machine/devices/screen_access.sh has a guest with an agent. Here the page's own socket plays that part.
await check('the clipboard is shared in UTF-8', async () => {
    await page.evaluate(() => {
        const send = WebSocket.prototype.send;
        WebSocket.prototype.send = function (data) {
            if (typeof data !== 'string' && new TextDecoder().decode(data).includes('to the guest →')) window.sharing = this;
            send.call(this, data);
        };
        return navigator.clipboard.writeText('to the guest →');
    });
    await button('Send clipboard').click();
    await page.waitForFunction(() => window.sharing);
});
await check('the guest’s text needs a click', async () => {
    await page.evaluate(() => window.sharing.dispatchEvent(new MessageEvent('message', { data: Uint8Array.of(3, 0, 0, 0, 0, 0, 0, 2, 104, 105).buffer })));
    const read = () => page.evaluate(() => navigator.clipboard.readText());
    await button('Copy guest clipboard').waitFor();
    expect((await read()) !== 'hi', 'it came by itself');
    await button('Copy guest clipboard').click();
    let text;
    for (let tries = 0; tries < 100 && (text = await read()) !== 'hi'; tries++) await page.waitForTimeout(100);
    expect(text === 'hi', text);
});
await picture('screen');

// ---- CPU time ----

await page.getByRole('link', { name: 'Summary' }).click();
await check('its CPU time changes by a slider', async () => {
    await page.getByLabel('Weight').press('ArrowRight');
    await button('Apply').click();
    await page.getByText('CPU settings updated').waitFor();
    await page.reload();
    await page.getByText(/^150\b.*1\.5/).waitFor();
});

// ---- its size, its disks, its graphs ----

const fact = (name) => page.locator('.facts > div').filter({ has: page.getByText(name, { exact: true }) });
await check('it gains a vCPU while it runs, but more memory has to wait', async () => {
    await button('Resize').click();
    await page.getByRole('dialog').getByLabel('vCPUs').fill('2');
    await page.getByRole('dialog').getByLabel('Memory').fill('192M');
    await confirm('Resize');
    await page.getByText(/now has 2 vCPUs.*192 MiB.*next start.*virtio-mem/).waitFor();
    await fact('vCPUs').getByText(/^2\b/).waitFor();
});
await check('the dialog reports a vCPU that the guest keeps', async () => {
    const shorten = (route, request) => route.continue(request.method() === 'PATCH' ? { postData: { ...request.postDataJSON(), timeout_ns: 1e8 } } : {});
    await page.route('**/v1/machines/*', shorten);
    await button('Resize').click();
    await page.getByRole('dialog').getByLabel('vCPUs').fill('1');
    await page.getByRole('dialog').getByRole('button', { name: 'Resize', exact: true }).click();
    await page.getByRole('dialog').getByText(/requested 1 vCPU.*has 2 vCPUs/).waitFor();
    await page.unroute('**/v1/machines/*');
    await page.keyboard.press('Escape');
});
await check('it becomes larger, with a restart', async () => {
    await button('Resize').click();
    await page.getByRole('dialog').getByLabel('Memory').fill('96M');
    await page.getByLabel('Restart now').check();
    await confirm('Resize');
    await fact('Memory').getByText('96 MiB').waitFor();
    await state('running');
});
// Closes another tab as soon as the cluster has accepted the request of its dialog. The machine must get a new process.
async function leaveHalfway(url, open, verb) {
    const show = () => page.evaluate(async (name) => (await fetch(`/v1/machines/${name}`)).json(), NAME);
    const { epoch } = await show();
    const other = await page.context().newPage();
    await other.goto(page.url());
    await open(other);
    await Promise.all([other.waitForResponse(url), other.getByRole('dialog').getByRole('button', { name: verb, exact: true }).click()]);
    await other.close();
    for (const end = Date.now() + LIMIT_MS; Date.now() < end; await page.waitForTimeout(200)) {
        const machine = await show();
        if (machine.state === 'running' && machine.epoch > epoch) return;
    }
    expect(false, 'the machine doesn’t run again');
}
await check('a restart is finished although its tab is closed', () => leaveHalfway(/\/restart$/, (tab) => tab.getByRole('button', { name: 'Restart', exact: true }).click(), 'Restart'));
await check('and so is a restore', async () => {
    await page.getByRole('link', { name: 'Snapshots' }).click();
    await button('New snapshot').click();
    await confirm('Take snapshot');
    await leaveHalfway(/\/restore$/, (tab) => tab.getByRole('button', { name: 'Restore snapshot-1' }).click(), 'Restore');
});
await check('it gets a disk while it runs, which then grows', async () => {
    await page.getByRole('link', { name: 'Disks and networks' }).click();
    await button('Add disk').click();
    await page.getByLabel('Size').fill('8M');
    await confirm('Add');
    await page.getByRole('row', { name: /^disk1 disks:web-.* 8 MiB/ }).waitFor();
    await button('Grow disk1').click();
    await page.getByLabel('Size').fill('12M');
    await confirm('Grow');
    await page.getByRole('row', { name: /^disk1 .* 12 MiB/ }).waitFor();
});
await picture('devices');
await page.getByRole('link', { name: 'Summary' }).click();
await check('the page says what slows it down', async () => {
    await button('Analyze').click();
    await page.locator('.reasons li').first().waitFor();
});

// ---- a migration ----

const before = await hostNow();
const target = before === 'h2' ? 'h3' : 'h2'; // not the host that serves the page
let viewers = 0;
await check('it migrates, and the steps are shown', async () => {
    await page.getByRole('link', { name: 'Screen' }).click();
    await drawn();
    page.on('websocket', (socket) => socket.once('framereceived', () => viewers++));
    await button('Migrate').click();
    await page.getByLabel('Destination').selectOption(target);
    await page.getByRole('dialog').getByRole('button', { name: 'Migrate' }).click();
    await page.locator('.migration').waitFor();
    await picture('migration');
    await heading(`Migrated to ${target}`).waitFor();
    await page.locator('.migration').getByText('Downtime', { exact: true }).waitFor();
});
await check('the viewer of its screen connects again by itself', async () => {
    for (const end = Date.now() + LIMIT_MS; !viewers && Date.now() < end; ) await page.waitForTimeout(100);
    expect(viewers, 'there is no new connection');
    await drawn();
});
await check('it runs there', async () => {
    await page.getByRole('link', { name: 'Summary' }).click();
    await page.locator('.facts').getByRole('link', { name: target }).waitFor();
    await state('running');
});
await picture('migrated');

// ---- a lost host ----

await browser.go(page, '');
writeSync(3, `${target}\n`);
await check('a lost host is a problem on the overview', () => page.locator('.problems').getByText(/is stuck: .*it lost its lease/).waitFor());
await picture('lost');
await check('its machine runs again, on another host', async () => {
    await browser.go(page, `machines/${NAME}`);
    await page.locator('.facts').getByRole('link', { name: new RegExp(`^(?!${target})h`) }).waitFor();
    await state('running');
});
await check('the events say so', async () => {
    await browser.go(page, 'events');
    await page.getByText('host lost').first().waitFor();
    await page.getByText(/stuck: .*it lost its lease/).first().waitFor();
});
await picture('events');
await check('the graphs of the week have the other hosts', async () => {
    await browser.go(page, '');
    await button('Week').click();
    await page.getByText('averages').waitFor();
    await page.locator('.chart canvas').first().waitFor();
});
await picture('week');
await check('the cluster page shows the voter that is missing', async () => {
    await browser.go(page, 'cluster');
    await page.locator('.majority').getByText('2 of 3').waitFor();
});
await picture('cluster');
await check('the machine is deleted', async () => {
    await browser.go(page, `machines/${NAME}`);
    await button('Delete').click();
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
    await page.getByText('No machines yet').waitFor();
});
await check('the audit says who has deleted it', async () => {
    await page.getByRole('link', { name: 'Events' }).click();
    await page.getByRole('link', { name: 'View in audit log' }).click();
    await page.getByRole('row', { name: /tester.* Delete web done/ }).waitFor();
});
await browser.end();
