// The view Store.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { ask, freeze, Network, until } from '../network.mjs';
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
  await tab.shows('#keys', 'No keys.');

  // A change at another peer appears without a reload.
  await until('it is at the other peer', async () => !(await ask(other, 'kvs/colour')).siblings);
  await ask(other, 'kvs/colour', 'PUT', { value: 'green', ttl: '1day 1h' });
  await tab.shows('.version', /green.*written .* \d{4}.*24 h left \(ttl 1day 1h\)/s);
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

test('the second of two windows that keep a sibling is told until it leaves the key', async (t) => {
  for (const value of ['"left"', '"right"']) await addSibling('race', value);
  const tabs = [];
  while (tabs.length < 3) tabs.push(await Tab.open(t, peer, 'store?key=race'));
  const [first, second, onlooker] = tabs;
  await onlooker.shows('.version', 'right');

  // The second window clicks the button as it was before the first one's write.
  const button = await keepButtonOf(second, 'right');
  await (await keepButtonOf(first, 'left')).click();
  await first.lists('.version pre', ['"left"']);
  await button.evaluate((pressed) => pressed.click());

  await second.lists('.version pre', ['"left"']);
  await second.polls('kvs/race?', 2);
  assert.ok(await second.isInView('[role=alert]', 'nothing was written'));
  await second.inspect('second-window');
  await onlooker.shows('.outcome', 'Nothing was written here');
  await first.lists('.outcome p', []);

  await second.click('#versions a', 'Close');
  await second.lists('.version', []);
  await second.click('#keys a', 'race');
  await second.lists('.version pre', ['"left"']);
  await second.lists('.outcome p', []);
});

test('a new sibling moves no other, and a click at its arrival is refused', async (t) => {
  for (const value of ['"one"', '"two"']) await addSibling('third', value);
  const tab = await Tab.open(t, peer, 'store?key=third');
  const before = await tab.until('.version pre', ({ length }) => length === 2);

  // The page itself clicks, so the click follows at once on a slow machine too.
  await tab.page.evaluate(() => {
    const boxes = document.querySelector('.siblings');
    const button = boxes.querySelector('button');
    const place = () => JSON.stringify(button.getBoundingClientRect());
    const old = place();
    new MutationObserver(() => {
      window.hasMoved = place() !== old;
      button.click();
    }).observe(boxes, { childList: true });
  });
  await addSibling('third', '"three"');
  await tab.shows('[role=alert]', 'nothing was written');
  await tab.lists('.version pre', [...before, '"three"']);
  assert.equal(await tab.page.evaluate(() => window.hasMoved), false);
  await tab.inspect('third-sibling');

  await tab.shiftClock(2000);
  await (await keepButtonOf(tab, 'two')).click();
  await tab.lists('.version pre', ['"two"']);
});

test('long siblings show where they differ, and each link opens its own', async (t) => {
  const values = ['blue', 'green'].map((end) => JSON.stringify(`${'x'.repeat(12_000)} ${end}`));
  for (const value of values) await addSibling('long', value);
  const tab = await Tab.open(t, peer, 'store?key=long');
  await tab.until('.difference', ({ length }) => length === 2);
  await tab.inspect('long-siblings');

  const reader = await tab.page.browserContext().newPage({ type: 'window' });
  t.after(() => reader.close());
  for (const value of values) {
    const box = await tab.find('.version', value.slice(-20));
    await reader.goto(await box.$eval('a', ({ href }) => href));
    assert.equal(await reader.evaluate(() => document.body.textContent), value);
  }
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
    await tab.click('#keys a', 'Next page', { count: 2, delay: 100 });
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

  const emoji = ['i ❤️ you', 'i 👩‍👩‍👧'];
  for (const key of [...emoji, 'i\ufe0f']) await put(key, 1);
  await tab.fill('[name=prefix]', 'i');
  await tab.lists('#keys a', [...emoji, '"i\\u{fe0f}"']);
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
  await tab.shows('.version', 'Open the full text');

  await until('it has asked again', () => statuses.length >= 2);
  assert.deepEqual(statuses.slice(0, 2), [200, 304]);
});

test('on a phone the error of a click is in view', async (t) => {
  for (const letter of 'abc') await addSibling('refused', JSON.stringify(letter.repeat(2000)));
  const tab = await Tab.open(t, peer, 'store?key=refused', { size: PHONE });
  await tab.until('.version', ({ length }) => length === 3);

  await tab.page.setRequestInterception(true);
  tab.page.on('request', (request) => {
    if (request.method() === 'PUT')
      request.respond({ status: 507, body: '{"code":"store_full","error":"Store is full"}' });
    else request.continue();
  });
  await (await keepButtonOf(tab, 'bbb')).click();
  assert.ok(await tab.isInView('[role=alert]', 'Store is full'));
  await tab.shot('refused');
});

test('keeping a sibling shows that it waits, and that it got one copy', async (t) => {
  for (const value of ['"near"', '"far"']) await addSibling('alone', value);
  const tab = await Tab.open(t, peer, 'store?key=alone');
  const button = await keepButtonOf(tab, 'near');

  await freeze(other);
  t.after(() => other.child.kill('SIGCONT'));
  const label = await button.evaluate((pressed) => {
    pressed.click();
    return pressed.textContent;
  });
  assert.match(label, /^Waiting/);
  await tab.shows('.outcome', 'Kept with one copy', 60_000);
  await tab.inspect('one-copy');
});
