// The troubles of members that the header names.

import { spawn } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { ask, freeze, Network, until } from '../network.mjs';
import { PHONE, Tab } from './tab.mjs';

test('a full disk is named on the first page', async (t) => {
  const {
    peers: [peer],
  } = await Network.ready(t, { seeds: 1, peers: 1 });
  const tab = await Tab.open(t, peer, '', { size: PHONE });

  // A small volume needs root, so the answer is changed. `tests/e2e/store/disk.rs` fills a real one.
  const body = JSON.stringify({ ...(await ask(peer, 'ready')), disk_full: true });

  let isFull = true;
  await tab.page.setRequestInterception(true);
  tab.page.on('request', (request) => {
    if (isFull && request.url().endsWith('/ready')) request.respond({ body });
    else request.continue();
  });
  await tab.shows('#feed.broken', /^the disk is full.*free some space/);
  await tab.lists('#health .dead', ['▲ disk full']);
  await tab.inspect('disk-full');

  isFull = false;
  await tab.shows('#feed', /^live$/);
  await tab.lists('#health .dead', []);
});

test('a token that the node no longer accepts is named as the cause', async (t) => {
  const network = await Network.ready(t, { seeds: 1, peers: 0 });
  const token = 'the-token-of-this-peer-0123456789';
  writeFileSync(join(network.place, 'token'), token, { mode: 0o600 });
  network.peers.push(await network.node('peer', 0, '--http-token-file', 'token'));
  const tab = await Tab.open(t, { ...network.peers[0], token }, '');

  await tab.sendToken('a-former-token');
  await tab.shows('#feed', /^token refused: reload the page/);
});

test('a seed and a peer name a member with a slow disk, and one that lags', async (t) => {
  const { seeds, peers } = await Network.ready(t, { seeds: 1, peers: 4, disks: true });
  const [writer, , slow, late] = peers;
  const tabs = [await Tab.open(t, seeds[0], ''), await Tab.open(t, writer, '')];

  async function areNamed(words) {
    const headers = await Promise.all(tabs.map((tab) => tab.texts('#health')));
    return headers.every(([text]) => text.includes(words));
  }

  const delay = ['-e', 'trace=fsync,fdatasync', '-e', 'inject=fsync,fdatasync:delay_exit=800000'];
  const tracer = spawn('strace', ['-f', ...delay, '-p', `${slow.child.pid}`], { stdio: 'ignore' });
  t.after(() => tracer.kill());
  const write = () => ask(writer, 'kvs/key', 'PUT', { value: 1 });
  await until(
    'the slow disk',
    async () => (await write()) && areNamed(`${slow.address} has a slow disk`),
    60_000,
  );

  // A first message shows the publisher's clock. The next ones arrive five seconds late.
  await ask(writer, 'gossip', 'POST', { payload: 'prompt' });
  await until('it has arrived', async () => (await ask(late, 'gossip')).messages.length);
  await freeze(late);
  await ask(writer, 'gossip', 'POST', { payloads: Array(20).fill('late') });
  setTimeout(() => late.child.kill('SIGCONT'), 5000);
  await until('the lag', () => areNamed(`${late.address} is `), 60_000);
  await tabs[0].inspect('slow-members');
});
