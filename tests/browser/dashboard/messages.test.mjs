// The view Messages.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ask, kill, Network, portOf, until } from '../network.mjs';
import { HOSTILE, PHONE, Tab } from './tab.mjs';

test('a double click sends a message once, which spreads and stays text', async (t) => {
  const {
    peers: [peer],
  } = await Network.ready(t, { seeds: 1, peers: 5 });
  const tab = await Tab.open(t, peer, 'messages');

  await tab.fill('#payload', HOSTILE);
  await tab.click('button', 'Send to all', { count: 2 });
  await tab.shows('#message', '5 of 5 members have it');
  await tab.lists('#message pre', [HOSTILE]);
  await tab.lists('#latest li a', [HOSTILE]);
  assert.equal((await tab.texts('#message tbody tr')).length, 5);
  assert.equal((await ask(peer, 'gossip')).messages.length, 1);

  await t.test('a long text with line breaks is published whole', async () => {
    const text = `${'x'.repeat(1000)}\n${'y'.repeat(1016)}`;
    await tab.page.focus('#payload');
    await tab.page.evaluate((pasted) => document.execCommand('insertText', false, pasted), text);
    await tab.page.keyboard.press('Enter');
    await tab.lists('#message pre', [text]);
  });

  await t.test('a payload does not reverse the text beside it', async () => {
    // The first character would end an isolation of the payload.
    await ask(peer, 'gossip', 'POST', { payload: '\u2069\u202egnp.exe' });
    for (const [view, rows] of [
      ['Messages', '#latest li'],
      ['Events', '#lines li'],
    ]) {
      await tab.click('nav a', view);
      await tab.shows(rows, '\\u{2069}\\u{202e}gnp.exe');
    }
  });
});

test('each of 80 samples can be found and read, and an idle view fetches no payload', async (t) => {
  const { peers } = await Network.ready(t, { seeds: 1, peers: 8 });
  const samples = [];
  for (const [index, peer] of peers.entries()) {
    // The padding moves the cut through each part of the emoji.
    const payloads = Array.from(
      { length: 10 },
      (_, n) => `${'x'.repeat(n)}${'👩‍👩‍👧'.repeat(40)} sample ${index}-${n}.`,
    );
    await ask(peer, 'gossip', 'POST', { payloads });
    samples.push(...payloads);
  }
  await until('all are here', async () => (await ask(peers[0], 'gossip')).messages.length === 80);
  const tab = await Tab.open(t, peers[0], 'messages');

  const ids = new Set();
  for (const [page, length] of [25, 25, 25, 5].entries()) {
    if (page === 1) await tab.click('#latest a', 'Next page');
    if (page > 1) await tab.page.keyboard.press('Enter');
    await tab.shows('#latest .pager', `Page ${page + 1}`);
    const previews = await tab.until('#latest li a', (rows) => rows.length === length);
    for (const preview of previews) assert.match(preview, /^x*(👩‍👩‍👧)+…$/u);
    for (const id of await tab.page.$$eval('#latest li', (rows) =>
      rows.map((row) => row.dataset.key),
    ))
      ids.add(id);
  }
  assert.equal(ids.size, 80);
  assert.equal(await tab.focused(), 'Next page');

  // The filter searches the part that the list does not show too.
  await tab.fill('[name=contains]', 'SAMPLE 0-3.');
  await tab.until('#latest li', ({ length }) => length === 1);
  await tab.click('#latest li a');
  await tab.page.reload();
  await tab.lists('#message pre', [samples[3]]);
  await tab.shows('#message', '8 of 8 members have it');
  await tab.until('#latest li', ({ length }) => length === 1);

  tab.requests.length = 0;
  await tab.polls('gossip', 2);
  for (const path of tab.requests.filter((path) => path.startsWith('gossip')))
    assert.match(path, /&cut=0$/);
});

test('the spread of a message sets a member apart that has fetched it after a restart', async (t) => {
  const network = await Network.ready(t, { seeds: 1, peers: 3, disks: true });
  const [peer, , restarted] = network.peers;
  const { id } = await ask(peer, 'gossip', 'POST', { payload: 'before the restart' });
  const hasMessage = async (node) => (await ask(node, 'gossip')).messages?.length === 1;
  for (const node of network.peers) await until('it has the message', () => hasMessage(node));

  await ask(restarted, 'kvs/before', 'PUT', { value: 1 });
  await kill(restarted);
  network.peers.push(await network.peer(portOf(restarted)));
  await until('it has the message again', () => hasMessage(network.peers.at(-1)));

  const tab = await Tab.open(t, peer, `messages?message=${id}`);
  await tab.shows(
    '#message',
    /3 of 3 members have it. It spread to 2: .* 1 member started or restarted later/,
  );
  await tab.shows('#message tr', new RegExp(`${restarted.address}\\s+fetched at`));
  await tab.inspect('fetched');
  await tab.lists('#message .suspect', []);

  await t.test('the replicas have no count that a restart lowers', async () => {
    await tab.click('nav a', 'Store');
    await tab.lists('#replicas td:not(:first-child)', Array(3).fill('✓ up to date'));
  });

  await t.test('without its origin a spread says where its times begin', async () => {
    await kill(peer);
    const other = await Tab.open(t, network.peers[1], `messages?message=${id}`);
    await other.shows('#message .suspect', `The origin ${peer.address} is missing`);
    await other.inspect('origin-missing');
  });
});

test('on a phone the error of a message is at its button, and its text is kept', async (t) => {
  const {
    peers: [peer],
  } = await Network.ready(t, { seeds: 1, peers: 1 });
  await ask(peer, 'gossip', 'POST', { payloads: Array(30).fill('one of a long list '.repeat(5)) });
  const tab = await Tab.open(t, peer, 'messages', { size: PHONE });
  await tab.shows('#latest', 'long list');

  await kill(peer);
  await tab.fill('#payload', 'too late');
  await tab.click('button', 'Send to all');
  assert.ok(await tab.isInView('[role=alert]', 'The peer did not respond'));
  assert.equal(await tab.page.$eval('#payload', ({ value }) => value), 'too late');
  await tab.shot('unsent');
});
