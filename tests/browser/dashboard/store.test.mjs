// The view Store.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { ask, Network, until } from '../network.mjs';
import { DESK, HOSTILE, PHONE, Tab } from './tab.mjs';

let network;
let peer;
let other;

before(async () => {
  network = await Network.start({ seeds: 1, peers: 2 });
  [peer, other] = network.peers;
  for (const node of network.peers)
    await until('it is ready', async () => (await ask(node, 'ready')).ready);
});
after(() => network?.stop());

const pathOf = (key) => `kvs/${encodeURIComponent(key)}`;
const put = (key, value) => ask(peer, pathOf(key), 'PUT', { value });

/** Adds a sibling. Its value is JSON text, because JavaScript would change its numbers. */
async function addSibling(key, json, ttl = null) {
  const body = `{"value":${json},"ttl":${JSON.stringify(ttl)},"causal-metadata":{}}`;
  const headers = { 'Content-Type': 'application/json' };
  const answer = await fetch(peer.url + pathOf(key), { method: 'PUT', headers, body });
  assert.ok(answer.ok);
}

async function keepButtonOf(tab, text) {
  const box = await tab.find('.version', text);
  return box.$('button');
}

test('siblings can be listed, and stand beside each other until one is kept', async (t) => {
  await addSibling('colour', '"red"');
  await addSibling('colour', JSON.stringify(HOSTILE));
  await put(HOSTILE.slice(0, 45), 1);
  const tab = await Tab.open(t, peer, 'store');
  await tab.shows('#keys', '<img');

  await tab.click('[name=siblings]');
  await tab.lists('#keys li', ['colour ▲ siblings']);
  await tab.click('#keys a', 'colour');
  await tab.until('.version', ({ length }) => length === 2);
  await tab.inspect('siblings');

  await (await keepButtonOf(tab, '"red"')).click();
  await tab.lists('.version pre', ['"red"']);
  await tab.shows('#keys', 'No key.');

  // A change at another peer appears without a reload.
  await until('it is at the other peer', async () => !(await ask(other, 'kvs/colour')).siblings);
  await ask(other, 'kvs/colour', 'PUT', { value: 'green', ttl: '1day 1h' });
  await tab.shows('.version', /green.*written .* \d{4}.*24 h left, of the ttl 1day 1h/s);
});

test('a kept sibling has its own digits and the time that it had left', async (t) => {
  const exact = '{"id":18446744073709551615,"ratio":1.0,"sum":100.0}';
  await addSibling('ratio', exact, '1h');
  await addSibling('ratio', '{"ratio":2.5}');
  const tab = await Tab.open(t, peer, 'store?key=ratio');
  await tab.shows('.version', /18446744073709551615,\s+"ratio": 1\.0,\s+"sum": 100\.0/);

  await (await keepButtonOf(tab, '100.0')).click();
  await tab.until('.version', ({ length }) => length === 1);
  const text = await (await fetch(`${peer.url}kvs/ratio`)).text();
  assert.ok(text.includes(`"value":${exact}`), text);
  assert.match(JSON.parse(text).ttl, /^5\dm/);
});

test('a double click keeps a sibling once, and without the ttl of the other', async (t) => {
  await addSibling('twice', '"brief"', '1h');
  await addSibling('twice', '"lasting"');
  const tab = await Tab.open(t, peer, 'store?key=twice');

  await (await keepButtonOf(tab, 'lasting')).click({ count: 2 });
  await tab.lists('.version pre', ['"lasting"']);
  await tab.polls('kvs/twice?', 1);
  const { value, siblings, ttl } = await ask(peer, 'kvs/twice');
  assert.deepEqual([value, siblings, ttl], ['lasting', undefined, undefined]);
  assert.equal(tab.requests.filter((path) => path === 'kvs/twice').length, 1);
});

test('a key far down the list shows its value in the window, also after a reload', async (t) => {
  const keys = Array.from({ length: 250 }, (_, index) => `many/${String(index).padStart(3, '0')}`);
  await ask(peer, 'kvs', 'POST', {
    writes: keys.map((key) => ({ key, value: `value of ${key}` })),
  });

  for (const size of [DESK, PHONE]) {
    const tab = await Tab.open(t, peer, 'store', { size });
    await tab.fill('[name=prefix]', 'many/');
    await tab.lists('#keys li', keys.slice(0, 100));
    await tab.click('#keys a', 'Next page');
    await tab.click('#keys a', 'many/190');
    assert.ok(await tab.isInView('.version pre', 'value of many/190'));
    await tab.shot(`far-key-${size.width}`);

    await tab.page.reload();
    await tab.lists('#keys li', keys.slice(100, 200));
    assert.ok(await tab.isInView('.version pre', 'value of many/190'));

    await tab.click('#versions a', 'Close');
    await tab.lists('.version', []);
    for (const [link, from] of [
      ['Next page', 200],
      ['Previous page', 100],
      ['Previous page', 0],
    ]) {
      await tab.click('#keys a', link);
      await tab.lists('#keys li', keys.slice(from, from + 100));
    }
  }
});

test('keys that differ only in spaces look different, and each has its own value', async (t) => {
  const keys = [
    's a',
    's  a',
    's a ',
    's\ta',
    's\u00a0a',
    's␣a',
    's \u200ba',
    's+a',
    's%20a',
    's?a&b#c',
  ];
  for (const key of keys) await put(key, keys.indexOf(key));
  const tab = await Tab.open(t, peer, 'store?prefix=s');

  const labels = await tab.until('#keys a', ({ length }) => length === keys.length);
  const looks = labels.map((label) => label.replace(/\s+/g, ' ').replaceAll('\u200b', '').trim());
  assert.equal(new Set(looks).size, keys.length, looks.join('\n'));

  const links = await tab.page.$$('#keys a');
  for (const [index, key] of (await ask(peer, 'kvs?prefix=s')).keys.entries()) {
    await links[index].click();
    await tab.lists('.version pre', [String(keys.indexOf(key))]);
  }
  await tab.shot('spaces');
});

test('the deleted key `export` is absent, and not the backup', async (t) => {
  await put('export', 'of goods');
  const tab = await Tab.open(t, peer, 'store?key=export');
  await tab.shows('.version', 'of goods');

  await ask(peer, 'kvs', 'POST', { writes: [{ key: 'export', delete: true }] });
  await tab.shows('#versions', 'Key does not exist');
});

test('a large value is cut between two letters, and is sent only once', async (t) => {
  await put('large', '👩‍👩‍👧ü語'.repeat(22_000));
  const tab = await Tab.open(t, peer, 'store');
  const statuses = [];
  tab.page.on(
    'response',
    (answer) => answer.url().includes('kvs/large') && statuses.push(answer.status()),
  );
  await tab.click('#keys a', 'large');

  const [shown] = await tab.shows('.version pre', /^"(👩‍👩‍👧|ü|語)+…$/u);
  assert.ok(shown.length <= 10_001);
  await tab.shows('.version', 'Open the whole text');

  await until('it has asked again', () => statuses.length >= 2);
  assert.deepEqual(statuses.slice(0, 2), [200, 304]);
});

test('on a phone an error is at its button', async (t) => {
  for (const letter of 'abc') await addSibling('refused', JSON.stringify(letter.repeat(2000)));
  const tab = await Tab.open(t, peer, 'store?key=refused', { size: PHONE });
  await tab.until('.version', ({ length }) => length === 3);

  await tab.page.setRequestInterception(true);
  tab.page.on('request', (request) => {
    if (request.method() === 'PUT')
      request.respond({ status: 507, body: '{"error":"Store is full"}' });
    else request.continue();
  });
  await (await keepButtonOf(tab, 'bbb')).click();
  assert.ok(await tab.isInView('[role=alert]', 'Store is full'));
  await tab.shot('refused');
});
