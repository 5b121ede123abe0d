// @ts-check
/** Starts a local cluster of real nodes on free ports. */

import { spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const TARGET = process.env.CARGO_TARGET_DIR ?? fileURLToPath(new URL('../../../target', import.meta.url));
const NODES = 3;
const ATTEMPTS = 5;
/** Above the ports of the Rust tests, and below the ephemeral ports that any outgoing connection can take. */
const [PORT_MIN, PORT_MAX] = [31_200, 32_700];
const MOVED_A_SECOND = 65_536;
/** The name of every node. */
export const NODE_NAME = 'store';

/** Binds a port and returns the server, or `null` if the port is in use. @param {number} port */
async function taken(port) {
  const server = createServer();
  server.listen(port, '127.0.0.1');
  try {
    await once(server, 'listening');
    return server;
  } catch {
    return null;
  }
}

/** Finds a base port for `caucus dev`, which needs three ports per node, with the nodes ten apart. */
async function freePort() {
  for (;;) {
    const base = randomInt(PORT_MIN, PORT_MAX);
    const held = await Promise.all([0, 1, 2, 10, 11, 12, 20, 21, 22].map((offset) => taken(base + offset)));
    for (const server of held) if (server) await new Promise((closed) => server.close(closed));
    if (held.every(Boolean)) return base;
  }
}

/** Starts nodes and waits until they serve. @param {string} program */
export async function start(program, nodes = NODES) {
  const data = await mkdtemp(join(tmpdir(), 'caucus-console-'));
  for (let attempt = 1; ; attempt += 1) {
    const port = await freePort();
    const args = [
      'dev',
      '--nodes',
      `${nodes}`,
      '--port',
      `${port}`,
      '--data-dir',
      join(data, `${attempt}`),
      '--parent',
      `${process.pid}`,
      // Throttle moves so that their progress is visible.
      '--set',
      `balance.bytes_per_second=${MOVED_A_SECOND}`,
      '--set',
      `node.name=${NODE_NAME}`,
      // Ordinary writes count as slow requests.
      '--set',
      'log.slow_request_ms=1',
    ];
    const dev = spawn(program, args, { stdio: ['ignore', 'pipe', 'pipe'] });
    // Unlike 'exit', 'close' follows the last output, which decides on a retry.
    const ended = once(dev, 'close');
    let output = '';
    let errors = '';
    dev.stderr.on('data', (text) => (errors += text));
    const ready = new Promise((resolve) =>
      dev.stdout.on('data', (text) => (output += text).includes('ready ') && resolve(true)),
    );
    /** @type {Set<string>} */
    const expected = new Set();
    const stop = async () => {
      if (dev.exitCode === null) dev.kill('SIGINT');
      await ended;
      await rm(data, { recursive: true, force: true });
      const exits = errors.split('\n').filter((line) => /^(error|node \d+ ended): /.test(line) && !expected.has(line));
      if (exits.length === 0 && dev.exitCode === 0) return;
      const log = join(TARGET, 'node-logs', `console-${dev.pid}.log`);
      await mkdir(join(TARGET, 'node-logs'), { recursive: true });
      await writeFile(log, errors);
      throw new Error(`a node exited unexpectedly: ${exits.join('; ')}; log: ${log}`);
    };
    if (await Promise.race([ready, ended.then(() => false)])) {
      const kill = (/** @type {number} */ node) => {
        process.kill(Number(errors.match(`node ${node} pid (\\d+)`)?.[1]), 'SIGKILL');
        expected.add(`node ${node} ended: signal 9`);
      };
      return { stop, kill, nodes: Array.from({ length: nodes }, (_, node) => `http://127.0.0.1:${port + 10 * node}`) };
    }
    // Another process bound one of the ports after the check.
    if (attempt < ATTEMPTS && errors.includes('in use')) continue;
    await stop();
    throw new Error(`the nodes failed to start:\n${errors}`);
  }
}
