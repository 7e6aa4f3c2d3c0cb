// Starts and ends a network of real processes.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

const root = fileURLToPath(new URL('../..', import.meta.url));
const programs =
  process.env.PROGRAMS ??
  resolve(root, process.env.CARGO_TARGET_DIR ?? 'target', process.env.BUILD ?? 'debug');

/** A free port below the range for outgoing connections. */
export async function freePort() {
  for (;;) {
    const port = 10_000 + Math.floor(Math.random() * 20_000);
    const server = createServer();
    const free = await new Promise((done) => {
      server.once('error', () => done(false)).listen(port, '127.0.0.1', () => done(true));
    });
    if (!free) continue;
    await new Promise((done) => server.close(done));
    return port;
  }
}

/** All running processes. They end with this one, whatever the reason. */
const running = new Set();
process.on('exit', () => {
  for (const child of running) child.kill('SIGKILL');
});

/** Starts a process whose output can be read. */
export function run(program, args, options) {
  const child = spawn(program, args.map(String), {
    stdio: ['ignore', 'pipe', 'inherit'],
    ...options,
  });
  running.add(child);
  child.once('close', () => running.delete(child));
  return child;
}

export class Network {
  static async start({ seeds = 3, peers = 12, options = [], disks = false, isQuiet = false } = {}) {
    const network = new Network();
    network.place = mkdtempSync(join(tmpdir(), 'rumormill-browser-'));
    network.isQuiet = isQuiet;
    network.options = disks ? options : ['--ephemeral', ...options];
    const ports = await Promise.all(Array.from({ length: seeds }, freePort));
    writeFileSync(
      join(network.place, 'config.txt'),
      ports.map((port) => `127.0.0.1:${port}\n`).join(''),
    );
    network.seeds = await Promise.all(ports.map((port) => network.node('seed', port)));
    network.peers = await Promise.all(
      Array.from({ length: peers }, async () => network.peer(disks ? await freePort() : 0)),
    );
    return network;
  }

  /** Starts a network that ends with the test `t`, and waits until its peers are ready. */
  static async ready(t, settings) {
    const network = await Network.start(settings);
    t.after(() => network.stop());
    for (const peer of network.peers)
      await until('it is ready', async () => (await ask(peer, 'ready')).ready);
    return network;
  }

  /** Starts another peer, at any free port unless one is given. */
  peer(port = 0) {
    return this.node('peer', port, '--gossip-count', '0');
  }

  /** Starts a process and waits until it prints its HTTP address. */
  node(program, port, ...more) {
    if (this.isQuiet) return this.#quietNode(program, port, more);

    const args = [
      '127.0.0.1',
      port,
      ...(more.includes('--peers') ? [] : ['config.txt']),
      '--http',
      '127.0.0.1:0',
      ...this.options,
      ...more,
    ];
    const child = run(join(programs, program), args, { cwd: this.place });
    return new Promise((done, failed) => {
      let said = '';
      child.once('exit', () => failed(new Error(`${program} ended: ${said}`)));
      child.stdout.on('data', (text) => {
        said += text;
        const [, address, http] = said.match(new RegExp(`${program} (\\S+) .*http=(\\S+)\n`)) ?? [];
        if (http) {
          child.removeAllListeners('exit');
          said = '';
          done({ child, address, url: `http://${http}/` });
        }
      });
    });
  }

  /** Starts a process with `--log-level warn`. It prints no address, so it gets fixed ports. */
  async #quietNode(program, wantedPort, more) {
    const port = wantedPort || (await freePort());
    const http = `127.0.0.1:${await freePort()}`;
    const args = ['127.0.0.1', port, 'config.txt', '--http', http, '--log-level', 'warn'];
    const child = run(join(programs, program), [...args, ...this.options, ...more], {
      cwd: this.place,
    });
    child.stdout.resume();

    const url = `http://${http}/`;
    await until('it listens', () => fetch(`${url}health`).catch(() => false));
    return { child, address: `127.0.0.1:${port}`, url };
  }

  /** Ends all processes and waits for their end. */
  async stop() {
    const all = [...this.seeds, ...this.peers]
      .map(({ child }) => child)
      .filter((child) => child.exitCode === null && child.signalCode === null);
    await Promise.all(all.map((child) => kill({ child })));
    rmSync(this.place, { recursive: true, force: true });
  }
}

/** Sends a request to a node, with its HTTP token if it has one. Returns the JSON of the answer. */
export async function ask({ url, token }, path, method = 'GET', body) {
  const headers = body ? { 'Content-Type': 'application/json' } : {};
  if (token) headers.Authorization = `Bearer ${token}`;
  const answer = await fetch(url + path, { method, headers, body: body && JSON.stringify(body) });
  return answer.json();
}

/** Waits until a function returns a value, and returns that. */
export async function until(what, holds, patience = 20_000) {
  const end = Date.now() + patience;
  for (;;) {
    const found = await holds();
    if (found) return found;
    if (Date.now() > end) throw new Error(`not in time: ${what}`);
    await new Promise((done) => setTimeout(done, 25));
  }
}

/** Stops a node with SIGSTOP. On a busy machine its threads run on for a moment, so this waits until all have stopped. */
export async function freeze({ child }) {
  child.kill('SIGSTOP');
  const threads = `/proc/${child.pid}/task`;
  const isStopped = (thread) => {
    try {
      return readFileSync(join(threads, thread, 'status'), 'utf8').includes('State:\tT');
    } catch {
      return false; // The thread has just ended, and is not in the next list.
    }
  };
  await until('it has stopped', () => readdirSync(threads).every(isStopped));
}

/** Kills a node, and waits for its end. */
export async function kill({ child }) {
  const ended = once(child, 'exit');
  child.kill('SIGKILL');
  await ended;
}

export function portOf({ address }) {
  return address.split(':')[1];
}
