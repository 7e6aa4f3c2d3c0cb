// The service of contrib/javascript: in Node, behind nginx, and in a page of another site.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { describe, test } from 'node:test';
import { launchBrowser } from './browser.mjs';
import { ask, freeze, Network, run, until } from './network.mjs';
import { behindNginx } from './nginx.mjs';

const SERVICE_PATH = join(import.meta.dirname, '../../contrib/javascript/service.mjs');
const SERVICE = readFileSync(SERVICE_PATH, 'utf8');
/** Milliseconds for a line to appear. A new leader waits for the ttl, and for the vote on a frozen peer. */
const PATIENCE = 90_000;

/** The lines that an instance of the service has printed. */
class Output {
  lines = [];
  #start = 0;

  /** From now on, `shows` ignores the lines so far. */
  skip() {
    this.#start = this.lines.length;
  }

  /** Waits until a line begins with each of these texts. */
  async shows(...texts) {
    for (const text of texts) {
      const isShown = () => this.lines.slice(this.#start).some((line) => line.startsWith(text));
      await until(text, isShown, PATIENCE).catch((error) =>
        assert.fail(`${error.message}, after\n${this.lines.join('\n')}`),
      );
    }
  }

  get rounds() {
    return this.lines
      .filter((line) => line.startsWith('leading round'))
      .map((line) => Number(line.split(' ').at(-1)));
  }
}

function startService(t, { url, token = '' }) {
  const child = run(process.execPath, [SERVICE_PATH, url.slice(0, -1)], {
    env: { HTTP_TOKEN: token },
  });
  t.after(() => child.kill('SIGKILL'));
  const output = new Output();
  createInterface(child.stdout).on('line', (line) => output.lines.push(line));
  return Object.assign(output, { child });
}

/** Starts a further peer that needs an HTTP token. */
async function guardedPeer(network, ...options) {
  const token = randomUUID();
  writeFileSync(join(network.place, 'token'), token, { mode: 0o600 });
  const peer = {
    token,
    ...(await network.node(
      'peer',
      0,
      '--gossip-count',
      '0',
      '--http-token-file',
      'token',
      ...options,
    )),
  };
  network.peers.push(peer);
  await until('it is ready', async () => (await ask(peer, 'ready')).ready);
  return peer;
}

async function newPage(t) {
  const browser = await launchBrowser();
  t.after(() => browser.close());
  return browser.newPage();
}

const membersLine = (peers) =>
  `members: ${peers
    .map(({ address }) => address)
    .sort()
    .join(' ')}`;
const publish = (peer, payload, topic = 'news') => ask(peer, 'gossip', 'POST', { topic, payload });

async function outlastsRestartAndFreeze(t, isBehindNginx) {
  const network = await Network.ready(t, { seeds: 1, peers: 3, disks: true });
  const [peer, ...others] = network.peers;
  const [other] = others;
  await ask(other, 'kvs/flags/old?copies=3', 'PUT', { value: 1 });
  const first = startService(t, isBehindNginx ? await behindNginx(t, network, peer) : peer);
  await first.shows(
    membersLine(network.peers),
    'flags: {"flags/old":1}',
    'leading round 2',
    'news: round 2',
  );

  // The peer crashes, and misses a delete, a write and a message. Regular expressions take U+2028 for a line's end.
  first.skip();
  peer.child.kill('SIGKILL');
  await first.shows(
    `flags interrupted: ${isBehindNginx ? 502 : 'connect ECONNREFUSED'}`,
    'no longer the leader',
  );
  await ask(other, 'kvs/flags/old', 'DELETE');
  const long = 'ü'.repeat(100_000);
  await ask(other, 'kvs/flags/new', 'PUT', { value: long });
  await publish(other, 'during\u2028the restart');
  first.skip();
  const restarted = await network.node(
    'peer',
    peer.address.split(':')[1],
    '--gossip-count',
    '0',
    '--http',
    new URL(peer.url).host,
  );
  network.peers.push(restarted);
  await first.shows(
    `flags: {"flags/new":"${long}"}`,
    'news may be missing',
    'news: during',
    'leading round',
  );

  // The peer freezes. Its instance notices that, and stops leading before the second one begins.
  const second = startService(t, other);
  await second.shows('news: round');
  first.skip();
  await freeze(restarted);
  await first.shows('no longer the leader');
  assert.deepEqual(second.rounds, []);
  await first.shows(
    ...['members', 'flags', 'news'].map((name) => `${name} interrupted: the peer is silent`),
  );
  await second.shows('leading round');
  await until(
    'the frozen peer is no member',
    () => second.lines.includes(membersLine(others)),
    PATIENCE,
  );
  await ask(other, 'kvs/flags/new', 'PUT', { value: 3 });
  await publish(other, 'during the freeze');
  first.skip();
  restarted.child.kill('SIGCONT');
  await first.shows(
    membersLine([peer, ...others]),
    'flags: {"flags/new":3}',
    'news: during the freeze',
  );

  // The leader itself freezes, and wakes up after the other one has gone on.
  first.skip();
  second.child.kill('SIGSTOP');
  await first.shows('leading round');
  second.skip();
  second.child.kill('SIGCONT');
  await second.shows('no longer the leader', 'leader interrupted');

  const rounds = [...first.rounds, ...second.rounds];
  assert.equal(new Set(rounds).size, rounds.length, `a round is counted twice: ${rounds}`);
  assert.equal(first.lines.filter((line) => line === 'news: during the freeze').length, 1);
}

describe('the service outlasts a restart and a freeze of its peer', { concurrency: true }, () => {
  test('directly', (t) => outlastsRestartAndFreeze(t, false));
  test('behind nginx', (t) => outlastsRestartAndFreeze(t, true));
});

/** Starts a site with an empty page, and a peer with a token that admits this site. */
async function siteWithPeer(t) {
  const site = createServer((_, answer) => answer.setHeader('Content-Type', 'text/html').end());
  t.after(() => site.close());
  await once(site.listen(0, '127.0.0.1'), 'listening');

  const origin = `http://127.0.0.1:${site.address().port}`;
  const network = await Network.ready(t, { seeds: 1, peers: 1 });
  return { origin, network, peer: await guardedPeer(network, '--http-allow-origin', origin) };
}

/** Runs the service, or a part of it, in a page of that site. */
async function startInPage(page, { origin, peer }, service = SERVICE) {
  const output = new Output();
  page.on('console', (message) => output.lines.push(message.text()));
  await page.goto(origin);

  const content = service
    .replace('process.argv[2]', `'${peer.url.slice(0, -1)}'`)
    .replace('process.env.HTTP_TOKEN', `'${peer.token}'`);
  await page.addScriptTag({ type: 'module', content });
  return output;
}

test('in a browser, a second tab gets the stream that the first one follows', async (t) => {
  const site = await siteWithPeer(t);
  const first = await newPage(t);

  // Two whole services would need more than the browser's six connections.
  const functions = SERVICE.slice(0, SERVICE.indexOf('// The service itself'));
  const follower = `${functions}
    forever('members', async () => {
      for await (const { kind } of events('/members?watch=true')) console.log(String(kind));
    });`;
  for (const page of [first, await first.browser().newPage()]) {
    const output = await startInPage(page, site, follower);
    await until('the stream begins or fails', () =>
      output.lines.some((line) => /^list|interrupted/.test(line)),
    );
    assert.ok(output.lines.includes('list'), output.lines.join());
  }
});

test('in a browser, the service of another site sends its token, and frees no lock that it has not got', async (t) => {
  const site = await siteWithPeer(t);
  const { network, peer } = site;
  const { token } = await ask(peer, 'claims/leader?ttl=5m&wait=1m', 'PUT');
  const page = await newPage(t);
  const output = await startInPage(page, site);

  // After the second refusal, the service has done all that it does after the first.
  const refusal = () =>
    page.waitForResponse((answer) => answer.status() === 409, { timeout: PATIENCE });
  await refusal();
  await refusal();
  assert.equal((await ask(peer, `claims/leader?token=${token}`, 'DELETE')).result, 'released');

  await ask(peer, 'kvs/flags/dark', 'PUT', { value: true });
  await output.shows(membersLine(network.peers), 'flags: {"flags/dark":true}', 'news: round 2');
  await page.waitForRequest((request) => /rounds\?claim=leader&token=\d+$/.test(request.url()));
});

test('the service gives up a write that was lost with the last holder', async (t) => {
  const network = await Network.ready(t, { seeds: 1, peers: 1 });
  const [lost] = network.peers;
  const { token } = await ask(lost, 'claims/leader?wait=1m&ttl=1m', 'PUT');
  await ask(lost, `kvs/rounds?claim=leader&token=${token}`, 'PUT', { value: 7 });
  await ask(lost, `claims/leader?token=${token}`, 'DELETE');
  lost.child.kill('SIGKILL');
  await once(lost.child, 'exit');

  // The machine returns without its disk, so no peer waits for that.
  network.peers.push(
    await network.node('peer', lost.address.split(':')[1], '--ephemeral'),
    await network.peer(),
  );
  await startService(t, network.peers[1]).shows('leading round 1');
});

test('the service in Node sends its token through nginx, and so do 256 topics', async (t) => {
  const network = await Network.ready(t, { seeds: 1, peers: 1 });
  const peer = await behindNginx(t, network, await guardedPeer(network));
  await startService(t, peer).shows('news: round 2');

  // With this length, the topics nearly fill the head that a peer accepts.
  const topics = Array.from({ length: 256 }, () => `room/${randomUUID()}`.padEnd(235, 'x'));
  await publish(peer, 'hello', topics.at(-1));
  const { messages } = await ask(
    peer,
    `gossip?${new URLSearchParams(topics.map((topic) => ['topic', topic]))}`,
  );
  assert.deepEqual(
    messages.map(({ message }) => message),
    ['hello'],
  );
});

test('in a browser, the cache gives a page no old metadata', async (t) => {
  const {
    peers: [peer],
  } = await Network.ready(t, { seeds: 1, peers: 1 });
  await ask(peer, 'kvs/theme', 'PUT', { value: 'dark' });
  const page = await newPage(t);
  await page.goto(`${peer.url}health`);

  const cart = await page.evaluate(async () => {
    let seen = null;
    async function ask(method, key, value) {
      const headers = {
        'Content-Type': 'application/json',
        'Causal-Metadata': JSON.stringify(seen),
      };
      const answer = await (
        await fetch(`/kvs/${key}`, { method, headers, body: value && JSON.stringify({ value }) })
      ).json();
      seen = answer['causal-metadata'];
      return answer;
    }
    for (const count of [1, 2, 3]) {
      await ask('GET', 'theme');
      await ask('PUT', 'cart', count);
    }
    return ask('GET', 'cart');
  });
  assert.deepEqual([cart.value, cart.siblings], [3, undefined]);
});
