// Builds the page into the directory that is named as argument. ferryd serves the .gz files to browsers that take them.
import { build } from 'esbuild';
import { cpSync, mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { constants, gzipSync } from 'node:zlib';

// In KiB, compressed. noVNC is only loaded for a screen, and has a limit of its own.
const LIMITS = { page: 200, noVNC: 64 };
const here = dirname(fileURLToPath(import.meta.url));
const out = process.argv[2] || join(here, '../../build/page');

// The terminal makes <style> elements and style attributes, which the content security policy forbids. It gets an
// element of ours (src/parts/console.js), and sets styles as a script may.
const CHANGES = [
    [/createElement\("style"\)/g, 'createElement("adopted-style")', 3],
    [/(\w+)\.setAttribute\("style",`\$\{\1\.getAttribute\("style"\)\|\|""\}\$\{(\w+)\};`\)/g, '($1.style.cssText+=$2)', 1],
];
const terminal = {
    name: 'terminal',
    setup(plugin) {
        plugin.onLoad({ filter: /xterm\.mjs$/ }, ({ path }) => {
            let contents = readFileSync(path, 'utf8');
            for (const [pattern, text, times] of CHANGES) {
                const found = contents.match(pattern)?.length || 0;
                if (found !== times) throw new Error(`${path}: ${pattern} is there ${found} times, not ${times}: check this version`);
                contents = contents.replace(pattern, text);
            }
            return { contents, loader: 'js' };
        });
    },
};

rmSync(out, { recursive: true, force: true });
mkdirSync(out, { recursive: true });
await build({
    entryPoints: [join(here, 'src/main.js')],
    bundle: true,
    splitting: true, // the console and the screen are loaded when they are needed
    format: 'esm',
    target: ['chrome105', 'firefox110', 'safari16.4'],
    minify: true,
    legalComments: 'none', // they are in licences.txt
    chunkNames: '[name]-[hash]',
    outdir: out,
    logLevel: 'warning',
    plugins: [terminal],
});
for (const file of ['index.html', 'icon.svg']) cpSync(join(here, 'src', file), join(out, file));

const { dependencies } = JSON.parse(readFileSync(join(here, 'package.json'), 'utf8'));
const licences = Object.entries(dependencies).map(([name, version]) => {
    const from = join(here, 'node_modules', name);
    const file = readdirSync(from).find((one) => /^licen[cs]e/i.test(one));
    return `${name} ${version}\n\n${readFileSync(join(from, file), 'utf8').trim()}\n`;
});
writeFileSync(join(out, 'licences.txt'), `The page contains these libraries.\n\n${licences.join('\n---\n\n')}`);

const totals = { page: 0, noVNC: 0 };
for (const file of readdirSync(out)) {
    const small = gzipSync(readFileSync(join(out, file)), { level: constants.Z_BEST_COMPRESSION });
    writeFileSync(join(out, `${file}.gz`), small);
    totals[file.startsWith('rfb-') ? 'noVNC' : 'page'] += small.length / 1024;
}
console.log(`page: ${totals.page.toFixed(1)} KiB compressed, and ${totals.noVNC.toFixed(1)} KiB for screens, in ${out}`);
for (const [part, limit] of Object.entries(LIMITS)) {
    if (totals[part] <= limit) continue;
    console.error(`page: ${part} has more than ${limit} KiB`);
    process.exit(1);
}
