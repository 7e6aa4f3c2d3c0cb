// The recipe for Node in docs/python.md, and quiet streams with two releases of the package `eventsource`.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { test } from 'node:test';
import { Network, until } from './network.mjs';

const RECIPE = readFileSync(new URL('../../docs/python.md', import.meta.url), 'utf8').split('```js\n')[1].split('```')[0];

const put = ({ url }, key, value) => fetch(`${url}kvs/${key}`, { method: value ? 'PUT' : 'DELETE', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ value }) });

async function start(t) {
  const network = await Network.start({ seeds: 1, peers: 2 });
  t.after(() => network.stop());
  for (const { url } of network.peers) await until('it is ready', async () => (await fetch(`${url}ready`)).ok);
  return network;
}

test('the recipe keeps a true copy across a restart of its peer', async (t) => {
  const network = await start(t);
  const [peer, other] = network.peers;
  await put(peer, 'flags/old', 1);
  const child = spawn(process.execPath, ['--input-type=module', '-e', RECIPE, 'flags.mjs', peer.url.slice(0, -1)], { stdio: ['ignore', 'pipe', 'inherit'] });
  t.after(() => child.kill());
  let printed = '';
  child.stdout.on('data', (text) => { printed += text; });
  const shows = (...flags) => until(JSON.stringify(flags), () => printed.endsWith(`${JSON.stringify(flags)}\n`));
  await shows(['flags/old', 1], ['flags/started', true]);
  await until('the other peer has them', async () => (await fetch(`${other.url}kvs/flags/started`)).ok);
  peer.child.kill('SIGKILL');
  await once(peer.child, 'exit');
  await put(other, 'flags/old');
  await put(other, 'flags/new', 2);
  network.peers.push(await network.node('peer', 0, '--http', peer.url.slice(7, -1)));
  await shows(['flags/new', 2], ['flags/started', true]);
});

for (const name of ['eventsource', 'eventsource-3']) {
  test(`a quiet watch with ${name} gets the change that it was disconnected for`, async (t) => {
    const [{ EventSource }, { peers: [peer] }] = await Promise.all([import(name), start(t)]);
    const sockets = [];
    const proxy = createServer((near) => {
      const far = connect(new URL(peer.url).port, '127.0.0.1');
      for (const [from, to] of [[near, far], [far, near]]) sockets.push(from.on('error', () => {}).pipe(to));
    }).listen(0, '127.0.0.1');
    await once(proxy, 'listening');
    const source = new EventSource(`http://127.0.0.1:${proxy.address().port}/kvs?watch=true&prefix=quiet`);
    t.after(() => { source.close(); proxy.close(); sockets.forEach((socket) => socket.destroy()); });
    const keys = [];
    source.onmessage = ({ data }) => keys.push(JSON.parse(data).key);
    await once(source, 'position');
    sockets.forEach((socket) => socket.destroy());
    await put(peer, 'quiet', 1);
    await until('the change arrives', () => keys.length);
    assert.deepEqual(keys, ['quiet']);
  });
}
