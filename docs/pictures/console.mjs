// Takes the screenshots of the console that the README and docs/console.md show.
//
//     source .ci/environment
//     node docs/pictures/console.mjs target/release/ringcached
//
// It starts three nodes on free ports, sends them the traffic of a small web shop, kills one node,
// and starts it again. That takes four minutes, because the charts need a history.
//
// It needs what `.ci/install` installs, and the Debian packages fonts-inter and pngquant.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

// Unlike `import`, this finds packages by NODE_PATH.
const { chromium } = createRequire(import.meta.url)("playwright-core");

const REQUESTS_PER_S = 4000;
const TICK_MS = 20;
const START_TIMEOUT_MS = 30_000;

/** What the shop keeps in the cache. `share` is the part of the reads. */
const KINDS = [
    { prefix: "session", keys: 30_000, bytes: 700, ttl_s: 1800, share: 0.45 },
    { prefix: "product", keys: 20_000, bytes: 2200, ttl_s: 3600, share: 0.4 },
    { prefix: "search", keys: 4000, bytes: 1500, ttl_s: 40, share: 0.15 },
];

const [program] = process.argv.slice(2);
if (!program) throw new Error("usage: node console.mjs PATH-OF-RINGCACHED");
const folder = mkdtempSync(join(tmpdir(), "ringcached-console-"));
const processes = [];

process.on("SIGINT", () => process.exit(1));
process.on("SIGTERM", () => process.exit(1));
process.on("exit", () => {
    for (const child of processes) child.kill("SIGKILL");
    rmSync(folder, { recursive: true });
});

/** Starts a node, and returns its process and its addresses once it serves. */
async function startNode(name, seed) {
    const ready = join(folder, `ready-${processes.length}`);
    const options = [
        ...["--node-id", name, "-m", "128", "-t", "1", "--grace", "2m", "--ready-file", ready],
        ...["-p", "0", "--peer-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"],
        ...(seed ? ["--join", seed.peer] : []),
    ];
    const child = spawn(program, options, { stdio: "ignore" });
    processes.push(child);
    const deadline = Date.now() + START_TIMEOUT_MS;
    while (!existsSync(ready)) {
        if (Date.now() > deadline) throw new Error(`${name} did not start`);
        await sleep(50);
    }
    return { child, ...JSON.parse(readFileSync(ready)) };
}

const store = ({ bytes, ttl_s }, key) =>
    `ms ${key} ${bytes} T${ttl_s} q\r\n${"x".repeat(bytes)}\r\n`;

/** Connects like an application that stores whatever it misses. */
function connectTo(node) {
    const [host, port] = node.client.split(":");
    const socket = connect({ host, port, noDelay: true });
    const replies = createInterface({ input: socket });
    // The connection to the killed node breaks.
    replies.on("error", () => socket.destroy());
    replies.on("line", (line) => {
        const [, key, prefix] = line.match(/^EN k((\w+):\d+)/) ?? [];
        const kind = KINDS.find((kind) => kind.prefix === prefix);
        if (kind) socket.write(store(kind, key));
    });
    return socket;
}

/** Stores all but the least popular keys, as in a cache that has been running for a while. */
async function warmUp(socket) {
    for (const kind of KINDS.filter(({ ttl_s }) => ttl_s > 600)) {
        for (let number = 0; number < 0.9 * kind.keys; number += 1) {
            if (!socket.write(store(kind, `${kind.prefix}:${number}`))) await once(socket, "drain");
        }
    }
}

function randomRead() {
    let rest = Math.random();
    const { prefix, keys } = KINDS.find(({ share }) => (rest -= share) < 0) ?? KINDS[0];
    return `mg ${prefix}:${Math.floor(keys * Math.random() ** 4)} k v\r\n`;
}

/** Spreads reads over the open connections like a load balancer, at a rate that rises and falls. */
function sendTraffic(sockets) {
    let sent_ms = performance.now();
    setInterval(() => {
        const now_ms = performance.now();
        const wave = 1 + 0.14 * Math.sin(now_ms / 31_000) + 0.06 * Math.sin(now_ms / 7000);
        const open = sockets.filter((socket) => socket.writable);
        const reads = (REQUESTS_PER_S * wave * (now_ms - sent_ms)) / 1000 / open.length;
        for (const socket of open) {
            socket.write(Array.from({ length: Math.round(reads) }, randomRead).join(""));
        }
        sent_ms = now_ms;
    }, TICK_MS);
}

/** Waits until the console shows a verdict, and saves everything above the recent events. */
async function takePicture(name, verdict, colorScheme) {
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    await page.locator("#health", { hasText: verdict }).waitFor();
    const { y, height } = await page.locator("#main-charts").boundingBox();
    const clip = { x: 0, y: 0, width: page.viewportSize().width, height: y + height + 11 };
    const input = await page.screenshot({ clip });
    const path = fileURLToPath(new URL(name, import.meta.url));
    writeFileSync(path, execFileSync("pngquant", ["--strip", "--nofs", "-"], { input }));
    console.log(`wrote ${path}`);
}

const browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });
const viewport = { width: 1280, height: 1000 };
const page = await browser.newPage({ viewport, deviceScaleFactor: 1.5 });

const first = await startNode("cache-1");
const nodes = [first, await startNode("cache-2", first), await startNode("cache-3", first)];
const sockets = nodes.map(connectTo);
await warmUp(sockets[0]);
sendTraffic(sockets);
console.log(`the console is at http://${first.admin}/`);
await page.goto(`http://${first.admin}/`);

await sleep(120_000);
nodes[2].child.kill("SIGKILL");
await sleep(35_000);
await takePicture("console-node-down.png", "DEGRADED", "dark");
sockets.push(connectTo(await startNode("cache-3", first)));
await sleep(75_000);
await takePicture("console.png", "HEALTHY", "light");
await browser.close();
process.exit(0);
