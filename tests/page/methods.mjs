// Does an administrator's jobs on the page, with the invented cluster of mock.mjs. Then it compares what the page has
// asked for with ferryd's table of methods. If a new method fails here, give it a place on the page and a job below.
import { execFileSync, spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { Browser, axeFinds, check, expect, serve } from './browser.mjs';

// The methods that need no place, and why.
const ELSEWHERE = {
    'vm.hello': 'for programs',
    'vm.query': 'vm.show has the same',
    'vm.resize': 'vm.set reports the outcome of a resize',
    'vm.inspect': 'vm.show has the same',
    'vm.events.subscribe': 'the stream of events has the same',
    'event.wait': 'for commands that wait; the page has the stream of events',
    'network.probe': 'hosts call it for network.check',
    'backup.secrets': 'only hosts may call it',
    'backup.job': 'only hosts may call it',
    'cluster.storage': 'the warnings and the pools of the hosts show what is wrong',
    'cluster.adopt_storage': 'a rare repair, after a look at the files on the host',
    'disk.probe': 'only hosts may call it',
    'vm.template': 'only hosts may call it',
    'vm.check_restart': 'vm.restart and vm.restore check the same',
    'vm.kill': 'the page calls vm.stop with a timeout of 0',
    'vm.replica': 'the page shows the command for a manual failover',
    'vm.clone': 'for scripts, as `ferry clone`',
    'vm.prune_templates': 'the last step of `ferry clone`',
    'backup.list': 'the page shows the newest backup, without reading the repository',
    'backup.restore': 'the page shows the command after the loss of a host',
    'backup.schedule_set': 'schedules are set up with their repository, on a host',
    'backup.schedule_remove': 'the same',
    'vm.console.connect': 'the console is a WebSocket',
    'vm.screen.connect': 'the screen is a WebSocket',
    'vm.screenshot': 'a stream for `ferry screenshot`',
    'vm.agent.connect': 'a connection for `ferry exec`',
    'vm.guest.connect': 'a connection for `ferry exec` and `ferry cp`',
    'vm.ssh.connect': 'a connection for `ferry ssh`',
    'vm.snapshot': 'a stream with all memory; the page has named snapshots',
};

const { FERRY_SCREENSHOTS } = process.env;
const routes = Object.entries(JSON.parse(execFileSync('build/tests/repo/methods_page', ['openapi'])).paths).flatMap(([path, verbs]) =>
    Object.entries(verbs).map(([verb, route]) => ({ ...route, verb: verb.toUpperCase(), pattern: new RegExp(`^${path.replace(/\{\w+\}/, '[^/]+')}$`) })),
);

const browser = await Browser.start(await serve({ LOST: 'gamma', ENDLESS: '1' }));
const page = await browser.open({ reducedMotion: 'reduce' });
const calls = []; // {method, route, body}
const commands = [];
const obstacles = [];
page.on('request', (request) => {
    const route = routes.find(({ verb, pattern }) => verb === request.method() && pattern.test(new URL(request.url()).pathname));
    if (route) calls.push({ method: route.operationId, route, body: request.postDataJSON() || {} });
});

const dialog = page.getByRole('dialog');
const button = (name, within = page) => within.getByRole('button', { name, exact: true });
const link = (name) => page.getByRole('link', { name, exact: true });
const place = (name) => page.getByRole('navigation', { name: 'Main' }).getByRole('link', { name }).click();
const state = (text) => page.locator('.page-head .state').getByText(text).waitFor();
const sent = (method) => JSON.stringify(calls.findLast((call) => call.method === method)?.body);
const same = (got, wanted) => expect(got === wanted, `${got}\ninstead of\n${wanted}`);

async function openMachine(name) {
    await place('Machines');
    await link(name).click();
    await page.getByRole('heading', { name, level: 1 }).waitFor();
}

// Opens a dialog, fills it in, and confirms it. Returns its command.
async function use(opener, verb, values = {}) {
    if (await dialog.count()) await page.keyboard.press('Escape'); // of a job that has failed
    await button(opener).click();
    for (const [label, value] of Object.entries(values)) {
        const field = dialog.getByLabel(label);
        if (typeof value === 'boolean') await field.setChecked(value);
        else if (await field.evaluate(({ tagName }) => tagName === 'SELECT')) await field.selectOption(value);
        else await field.fill(value);
    }
    const command = await dialog.locator('.command code').textContent();
    commands.push(...command.split('\n'));
    obstacles.push(...(await axeFinds(page, opener, 'dialog')));
    if (FERRY_SCREENSHOTS) await page.screenshot({ path: `${FERRY_SCREENSHOTS}/dialog-${opener}.png` });
    await button(verb, dialog).last().click();
    await dialog.locator('form').waitFor({ state: 'detached' });
    for (const notice of await button('Dismiss').elementHandles()) await notice.evaluate((element) => element.click()); // they cover buttons
    return command;
}

// ---- machines ----

await browser.go(page, '');
await check('a machine is created from an image, with a pool, a network and a tenant', async () => {
    await place('Tenants');
    await link('New machine for shop').click();
    await page.getByLabel('Owner').waitFor();
    await page.getByLabel('Pool').selectOption('fast');
    await page.getByLabel('Network').selectOption('lan');
    commands.push(await page.locator('.command code').textContent());
    await button('Create').click();
    await state('running');
    same(commands[0], 'ferry vm create debian --image debian:12 --user root --pool fast --net lan --cpus 1 --memory 1G --tenant shop');
    const { pool, tenant, user, description } = JSON.parse(sent('vm.create'));
    same(JSON.stringify([pool, tenant, user, description.nets]), '["fast","shop","root",[{"kind":"named","network":"lan"}]]');
});
await check('a machine is created with an installer and an empty disk', async () => {
    await place('Machines');
    await link('New machine').click();
    await page.getByLabel('Image').selectOption('');
    await page.getByLabel('ISO file').fill('images:netinst.iso');
    commands.push(await page.locator('.command code').textContent());
    same(commands.at(-1), 'ferry vm create machine --disk images:20G --disk images:netinst.iso,ro --net user --screen --cpus 1 --memory 1G');
    await button('Create').click();
    await page.waitForURL(/machine\/screen$/);
    const disks = JSON.stringify(JSON.parse(sent('vm.create')).description.disks).replace(/-[0-9a-f]{8}"/, '-ID"');
    same(disks, '[{"id":"disk0","path":"images:machine-ID","size":21474836480},{"id":"disk1","path":"images:netinst.iso","read_only":true}]');
});
await check('the form warns of a size that no host has, and shows errors where one looks', async () => {
    await place('Machines');
    await link('New machine').click();
    await page.getByText('More options').click();
    await page.getByLabel('Memory').fill('100G');
    await page.getByText('No host has enough free memory').waitFor();
    await page.getByLabel('Disk size', { exact: true }).fill('large');
    await page.getByText('More options').click();
    await button('Create').click();
    await page.getByText('512M or 20G').waitFor();
    await page.getByLabel('Disk size', { exact: true }).fill('');
    await page.getByLabel('Name').fill('web');
    await button('Create').click();
    await page.getByRole('alert').getByText('There is a machine').waitFor();
    const [error, create] = [await page.getByRole('alert').boundingBox(), await button('Create').boundingBox()];
    expect(Math.abs(create.y - error.y) < 200, 'the error is far from the button');
    obstacles.push(...(await axeFinds(page, 'new machine', 'main')));
});
await check('one sees why a machine doesn’t start, and what another one has printed', async () => {
    await openMachine('search');
    await page.getByText('It has 58 GiB of free memory').first().waitFor();
    await openMachine('build');
    await link('View console log').click();
    await page.getByText('Kernel panic').waitFor();
    await link('Events').last().click();
    await page.locator('[data-row]').first().waitFor();
});
await check('the overview names the machines that are busy, and those that wait', async () => {
    await place('Overview');
    for (const [list, first] of [['Network traffic', 'proxy'], ['CPU wait', 'mail'], ['Disk I/O', 'backup']])
        await page.getByRole('list', { name: list }).getByRole('listitem').first().getByRole('link', { name: first }).waitFor();
});
await check('a machine without a screen gets one, and says what waits for its next start', async () => {
    await openMachine('cache');
    await link('Screen').click();
    same(await use('Add screen', 'Add'), 'ferry vm set cache --screen');
    await openMachine('cache'); // the invented cluster has no event for this
    await page.getByText(/next start: add screen/).waitFor();
    obstacles.push(...(await axeFinds(page, 'next start', 'main')));
    await use('Restart now', 'Restart');
    same(await use('Remove screen', 'Remove'), 'ferry vm set cache --no-screen');
});
await check('the lag of a replica is there', async () => {
    await openMachine('database');
    await page.getByText('alpha, 3 s').waitFor();
});
await check('a machine shows its addresses, and what slows it down', async () => {
    await openMachine('web');
    await page.getByText('10.0.3.17').waitFor();
    await page.getByText('ferry vm ssh web').waitFor();
    await button('Analyze').click();
    await page.getByText('Raise its weight, or migrate it.').waitFor();
    commands.push(await page.locator('.command code').textContent());
});
await check('its graphs go back a week', async () => {
    await Promise.all([page.waitForResponse(/history\?period=week/), button('Week').click()]);
    await page.locator('.chart canvas').first().waitFor();
    obstacles.push(...(await axeFinds(page, 'week', 'main')));
});
await check('sizes need no keyboard', async () => {
    await button('Resize').click();
    for (const more of await button('Increase').all()) await more.click();
    await dialog.getByText('ferry vm set web --cpus 3 --memory 4G').waitFor();
    await button('Cancel').click();
});
await check('it becomes larger, and restarts by one request', async () => {
    const before = calls.length;
    const command = await use('Resize', 'Resize', { vCPUs: '4', Memory: '1.5 GiB', 'Restart now': true });
    same(command, 'ferry vm set web --cpus 4 --memory 1536M\nferry vm restart web');
    await page.locator('.facts').getByText('1.5 GiB').waitFor();
    await state('running');
    const steps = calls.slice(before).map(({ method }) => method).filter((method) => /^(vm.(set|stop|start|restart)|operation.show)$/.test(method));
    same([...new Set(steps)].join(), 'vm.set,vm.restart,operation.show');
});
await check('it is paused, resumed and reset, and gets other rules and limits', async () => {
    await button('Pause').click();
    await button('Resume').click();
    await state('running');
    await use('Reset', 'Reset');
    await use('Balloon', 'Apply', { Memory: '512M' });
    same(sent('vm.balloon'), '{"size":536870912}');
    same(await use('Edit rules', 'Save', { Host: 'beta', 'Restart policy': 'never' }), 'ferry vm set web --host beta --restart never');
    await page.getByLabel('Weight').press('ArrowRight');
    commands.push(await page.locator('.sliders .command code').textContent());
    await button('Apply').click();
});
await check('a text is typed to its end', async () => {
    await link('Screen').click();
    same(await use('Send keystrokes', 'Send', { Text: 'root{Tab}' }), "ferry vm type web 'root{Tab}'");
    same(sent('vm.type'), '{"text":"}"}');
});
await check('a disk is added, enlarged, limited and removed', async () => {
    await link('Disks and networks').click();
    same(await use('Add disk', 'Add', { Size: '20G' }), 'ferry vm set web --disk images:20G');
    await use('Grow disk1', 'Grow', { Size: '30G' });
    await page.getByRole('row', { name: /^disk1 .* 30 GiB/ }).waitFor();
    await use('Limit disk1', 'Apply', { 'Bytes per second': '50M' });
    await page.getByText('limited to 50 MiB/s').waitFor();
    await use('Remove disk1', 'Remove');
    await page.getByRole('rowheader', { name: 'disk1' }).waitFor({ state: 'detached' });
});
await check('a file with a strange name stays one word of the command', async () => {
    same(await use('Add disk', 'Add', { Disk: '', File: "/srv/it's $HOME,x" }), "ferry vm set web --disk '/srv/it'\\''s $HOME,,x'");
});
await check('a network card is added and disconnected', async () => {
    await use('Add NIC', 'Add', { Network: 'storage' });
    await use('Disconnect net1', 'Disconnect');
    await button('Connect net1').waitFor();
});
await check('its open ports are changed', async () => {
    same(await use('Edit open ports on net0', 'Save', { Rules: 'tcp:22, udp:53' }), 'ferry vm set web --net net0,open=tcp:22,open=udp:53');
    same(sent('vm.ports'), '{"id":"net0","open":["tcp:22","udp:53"]}');
});
await check('a backup is made, and its age is shown', async () => {
    await link('Summary').click();
    await page.getByText('3 days ago').waitFor();
    await page.getByText('every 24 h').waitFor();
    same(await use('Back up now', 'Back up'), 'ferry vm backup web --to /mnt/nas');
    await page.getByText(/^[\d.]+ s ago$/).waitFor();
});
await check('a snapshot is made, restored and removed', async () => {
    await link('Snapshots').click();
    same(await use('New snapshot', 'Take snapshot'), 'ferry vm snapshot web snapshot-2');
    same(await use('Restore snapshot-2', 'Restore'), 'ferry vm restore web snapshot-2 --yes');
    same(sent('vm.restore'), '{"snapshot":"snapshot-2"}');
    same(await use('Verify snapshot-2', 'Verify'), 'ferry vm snapshot verify web snapshot-2');
    await use('Remove snapshot-2', 'Remove');
    await page.getByRole('rowheader', { name: 'snapshot-2' }).waitFor({ state: 'detached' });
});
await check('it is switched off', async () => {
    await state('running');
    same(await use('Stop', 'Stop', { 'Power off': true }), 'ferry vm kill web');
    same(sent('vm.stop'), '{"timeout_ns":0}');
});
await check('a migration begins, and is cancelled', async () => {
    await openMachine('mail');
    const progress = page.waitForResponse(/\/migration$/);
    same(await use('Migrate', 'Migrate', { Destination: 'alpha' }), 'ferry vm migrate mail alpha');
    await progress;
    await button('Cancel migration').click();
    await page.getByText('still running on the source host').waitFor();
});
await check('a machine that waits for an operator is declared dead only with its name', async () => {
    await openMachine('git');
    await button('Declare dead').click();
    await button('Declare dead', dialog).click();
    await dialog.locator('.error').getByText('git').waitFor();
    same(sent('vm.declare_dead'), undefined);
    await use('Declare dead', 'Declare dead', { 'Type git': 'git' });
    same(sent('vm.declare_dead'), '{"host":"gamma","incarnation":1,"epoch":3}');
});

// ---- lists ----

await check('the list begins with the machine that uses most', async () => {
    await place('Machines');
    for (const [column, busiest] of [['CPU wait', 'mail'], ['Disk', 'backup'], ['Network', 'proxy']]) {
        await button(column).click();
        await page.locator('[data-row]').first().getByRole('link', { name: busiest }).waitFor();
    }
    await button('Name').click();
});
await check('several machines are changed at once, each as its state allows', async () => {
    for (const name of ['backup', 'proxy', 'wiki']) await page.getByLabel(`Select ${name}`).check();
    obstacles.push(...(await axeFinds(page, 'chosen machines', 'main')));
    same(await use('Start', 'Start'), 'ferry vm start wiki');
    await page.getByRole('row', { name: /wiki running/ }).waitFor();
    same(await use('Restart', 'Restart'), 'ferry vm restart backup proxy wiki');
});
await check('one failure doesn’t keep the others from their change, and is named', async () => {
    let deletions = 0;
    await page.route('**/v1/machines/*', (route) => (route.request().method() === 'DELETE' && !deletions++ ? route.fulfill({ status: 409, json: { detail: 'not now' } }) : route.continue()));
    await button('Delete').click();
    await button('Delete', dialog).click();
    await dialog.getByText(/Failed for 1 of 3 machines\. \w+: Not now\./).waitFor();
    await page.getByText('1 selected').waitFor();
    await use('Delete', 'Delete', { 'Keep all disks': true });
});

await check('the events lead to who has deleted a machine', async () => {
    await place('Events');
    await page.getByRole('row', { name: /proxy deleted/ }).getByRole('link', { name: 'View in audit log' }).click();
    await page.getByRole('row', { name: /client 'alice' Delete proxy done/ }).waitFor();
    same(await page.locator('[data-row]').count(), 1);
});

// ---- hosts and the cluster ----

await check('a network is created, checked and removed', async () => {
    await place('Networks');
    same(await use('New network', 'Create', { Name: 'shop', 'Encrypt traffic': false }), 'ferry net create shop --cluster --nat --no-encryption');
    same(sent('network.create'), '{"network":"shop","nat":true,"no_encryption":true}');
    await page.getByText('NICs (1)').click();
    await page.getByText('10.80.0.130').waitFor();
    await button('Check lan').click();
    await page.getByText('alpha to beta: no frame arrives').waitFor();
    await use('Remove lan', 'Remove');
});
await check('a host is drained, and the drain is cancelled', async () => {
    await place('Hosts');
    same(await use('Drain beta', 'Drain'), 'ferry cluster drain beta');
    await page.getByRole('heading', { name: 'Drain in progress' }).waitFor();
    await place('Operations');
    await use('Cancel: Drain beta', 'Cancel operation');
    await place('Pools');
    await page.getByText('700 GiB of 2 TiB').first().waitFor();
    await link('beta').first().click();
    await button('Undrain').click();
    await button('Drain').waitFor();
});
await check('a drain names the machine that has failed, and offers to stop it', async () => {
    await place('Hosts');
    await use('Drain alpha', 'Drain');
    await page.getByText(/build has failed.*can’t be migrated/).waitFor();
    obstacles.push(...(await axeFinds(page, 'drain', 'main')));
    same(await use('Stop build', 'Stop'), 'ferry vm stop build');
});
await check('a lost host says why it has no graphs', async () => {
    await place('Cluster');
    await link('gamma').first().click();
    await page.getByText('Graphs are unavailable while this host is down').waitFor();
});
await check('a lost host is declared dead, and removed', async () => {
    await place('Machines');
    await page.getByRole('searchbox').fill('gamma');
    await page.getByLabel('Select all').check();
    await use('Delete', 'Delete');
    await place('Cluster');
    await link('gamma').first().click();
    await use('Declare dead', 'Declare dead', { 'Type gamma': 'gamma' });
    await use('Remove from cluster', 'Remove');
    await page.getByRole('heading', { name: 'Overview' }).waitFor();
});
await check('a new host gets its command', async () => {
    await place('Cluster');
    await use('Add host', 'Create token');
    await dialog.getByText(/^ferry cluster join [0-9a-f]+@10\.0\.0\.1:7002$/).waitFor();
    await button('Done').click();
    same(await use('Change voters', 'Save', { beta: false }), 'ferry cluster voter remove beta');
});
await check('the cluster says who would stay down, and its plan is carried out', async () => {
    await page.getByText('db: no host is eligible: 2 hosts lack memory').waitFor();
    await page.getByText('Migrate mail from alpha to beta').waitFor();
    obstacles.push(...(await axeFinds(page, 'balancing', 'main')));
    same(await use('Apply plan', 'Migrate'), 'ferry cluster balance --apply');
});
await check('a backup arrives byte for byte', async () => {
    const [download] = await Promise.all([page.waitForEvent('download'), use('Back up', 'Download')]);
    same(readFileSync(await download.path(), 'latin1'), 'FERRYBAK\x01\xff');
});

await check('a diverged disk is removed, and old copies are pruned', async () => {
    await browser.go(page, 'hosts/alpha');
    await page.getByText('The copy may have other data').waitFor();
    same(await button('Remove fast:web.img').count(), 0);
    await button('Export web/disk0').click();
    await page.getByText('ferry disk export web/disk0 web-disk0.qcow2').waitFor();
    await button('Done').click();
    same(await use('Mark outdated: fast:build.img', 'Mark outdated'), 'ferry disk outdate fast:build.img --host alpha');
    same(await use('Remove fast:build.img', 'Remove'), 'ferry disk rm fast:build.img --cluster --host alpha');
    same(await use('Delete old copies', 'Delete', { 'stopped machines': true }), 'ferry prune disks --cluster --host alpha --old');
    await button('Remove fast:cache.img').waitFor({ state: 'detached' });
});

await check('an image is spread, watched and removed', async () => {
    await place('Images');
    same(await use('Spread image', 'Spread', { Image: 'debian:12', 'Only hosts': 'rack=1' }), 'ferry image spread debian:12 --host-label rack=1');
    same(sent('image.spread'), '{"host_labels":["rack=1"]}');
    await button('Peers for debian:12').click();
    await page.getByText('(sent a corrupt piece)').waitFor();
    await page.getByText('100 MiB/s').waitFor();
    same(await use('Remove debian:12', 'Remove'), 'ferry image rm debian:12 --cluster');
});

await check('an image is imported from an address', async () => {
    const digits = 'ab'.repeat(32);
    same(await use('Import image', 'Import', { Name: 'mine', URL: 'https://example.org/a.img', Checksum: digits }), `ferry cluster api image.import name=mine url=https://example.org/a.img checksum=sha256:${digits}`);
    same(sent('image.import'), `{"url":"https://example.org/a.img","checksum":"sha256:${digits}"}`);
});

// ---- people ----

await check('a colleague gets one tenant', async () => {
    await place('Tenants');
    same(await use('New tenant', 'Create', { Name: 'lab', Memory: '16G' }), 'ferry cluster tenant set lab --memory 16G');
    same(await use('Grant access to shop', 'Create', { Name: 'bob' }), 'ferry cluster token create --name bob --role operator --tenant shop --ttl 90d');
    await dialog.getByText(/^ferry_\d+_/).waitFor();
    await button('Done').click();
    await link('bob (operator)').waitFor();
});
await check('and loses it again', async () => {
    await use('Edit quotas for shop', 'Save', { vCPUs: '', Labels: '' });
    await use('Remove research', 'Remove');
    await place('Tokens');
    await use('Revoke token bob', 'Revoke');
});
await check('the audit, the events and the usage are there', async () => {
    for (const [name, answer] of [['Audit', /audit/], ['Events', /events\/past/], ['Usage', /usage/]]) await Promise.all([page.waitForResponse(answer), place(name)]);
});

// ---- all of it ----

await check('each method that a token may call has a place on the page', () => {
    const table = readFileSync('docs/reference/methods.md', 'utf8'); // another test keeps it equal to the table
    const isForPeople = ([, method, role]) => role !== 'local' && !method.startsWith('arrival.'); // other clusters call those
    const offered = [...table.matchAll(/^## (\w+\.\S+)$[^]*?role `(\w+)`/gm)].filter(isForPeople).map(([, method]) => method);
    const used = new Set(calls.map(({ method }) => method));
    const wrong = [...offered.filter((method) => used.has(method) === method in ELSEWHERE), ...Object.keys(ELSEWHERE).filter((method) => !offered.includes(method))];
    expect(!wrong.length, `${wrong.join(', ')}: see the head of tests/page/methods.mjs`);
});
await check('the page sends the parameters that the methods have', () => {
    const wrong = calls.flatMap(({ method, route, body }) => {
        const { properties = {}, required = [] } = route.requestBody?.content['application/json'].schema || {};
        const known = [...Object.keys(properties), ...(route.parameters || []).map(({ name }) => name), 'request', 'revision']; // the description has these two as headers
        return [...Object.keys(body).filter((name) => !known.includes(name)), ...required.filter((name) => !(name in body))].map((name) => `${method}: ${name}`);
    });
    expect(!wrong.length, wrong.join('\n'));
});
// Without a cluster each command fails, but not because of its words: that would be the status 2.
await check('ferry takes the command of each dialog', () => {
    const env = { PATH: `${process.cwd()}/build:${process.env.PATH}`, FERRY_RUNTIME_DIR: '/dev/null/none', HOME: '/dev/null' };
    const wrong = commands.map((command) => [command, spawnSync('sh', ['-c', command], { env })]).filter(([, { status }]) => status !== 1);
    expect(commands.length > 25 && !wrong.length, wrong.map(([command, { stderr }]) => `${command}: ${stderr}`).join('\n'));
});
await check('axe finds nothing to improve in any dialog', () => expect(!obstacles.length, obstacles.join('\n')));
await browser.end();
