// Quiet streams with two releases of the package `eventsource`.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { test } from 'node:test';
import { ask, Network, until } from './network.mjs';

for (const name of ['eventsource', 'eventsource-3']) {
  test(`a quiet watch with ${name} gets the change that it was disconnected for`, async (t) => {
    const [
      { EventSource },
      {
        peers: [peer],
      },
    ] = await Promise.all([import(name), Network.ready(t, { seeds: 1, peers: 1 })]);
    const sockets = [];
    const proxy = createServer((near) => {
      const far = connect(new URL(peer.url).port, '127.0.0.1');
      for (const [from, to] of [
        [near, far],
        [far, near],
      ])
        sockets.push(from.on('error', () => {}).pipe(to));
    }).listen(0, '127.0.0.1');
    await once(proxy, 'listening');
    const source = new EventSource(
      `http://127.0.0.1:${proxy.address().port}/kvs?watch=true&prefix=quiet`,
    );
    const disconnect = () => {
      for (const socket of sockets) socket.destroy();
    };
    t.after(() => {
      source.close();
      proxy.close();
      disconnect();
    });
    const keys = [];
    source.onmessage = ({ data }) => keys.push(JSON.parse(data).key);
    await once(source, 'position');
    disconnect();
    await ask(peer, 'kvs/quiet', 'PUT', { value: 1 });
    await until('the change arrives', () => keys.length);
    assert.deepEqual(keys, ['quiet']);
  });
}
