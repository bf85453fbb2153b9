// Takes the guide's picture of the page, with the invented cluster of mock.mjs: `make page && node tests/page/picture.mjs`.
import { Browser, serve } from './browser.mjs';

const browser = await Browser.start(await serve({}));
const page = await browser.open({ viewport: { width: 1280, height: 1060 } });
await browser.go(page, '');
await page.locator('canvas').first().waitFor();
await page.getByRole('link', { name: 'proxy' }).first().waitFor();
await page.screenshot({ path: 'docs/web-page.png', fullPage: true });
await browser.end();
