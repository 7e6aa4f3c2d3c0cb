// What holds for the whole page: the age of its data, its health, its connections, and its log.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { ask, freePort, freeze, kill, Network, portOf, until } from '../network.mjs';
import { PHONE, Tab } from './tab.mjs';

test('a tab that was hidden shows the true age of its data at once', async (t) => {
  const {
    seeds: [seed],
  } = await Network.ready(t, { seeds: 1, peers: 1 });
  const tab = await Tab.open(t, seed, 'overlay');
  await tab.shows('#members', 'alive');
  const unhide = await tab.hide();
  await freeze(seed);

  // The page's clock stands in for a wait of 40 s. The listener runs right after that of the page.
  await tab.page.evaluate(() => {
    const now = Date.now;
    Date.now = () => now() + 40_000;
    document.addEventListener('visibilitychange', () => {
      window.atReturn = document.getElementById('feed').textContent;
    });
  });
  await unhide();

  const atReturn = await tab.page.evaluate(() => window.atReturn);
  assert.ok(Number(atReturn.match(/shown as of (\d+) s ago$/)?.[1]) >= 40, atReturn);
  await tab.shows('#feed', /^no answer; shown as of ([4-9]\d|\d{3}) s ago$/);
  await tab.shows('#members', 'alive');
  await tab.shot('frozen');

  seed.child.kill('SIGCONT');
  await tab.shows('#feed', /^live$/);
});

test('a hidden tab sends no requests, and follows the network again on its return', async (t) => {
  const network = await Network.ready(t, { seeds: 1, peers: 1 });
  const [peer] = network.peers;
  const hidden = await Tab.open(t, peer, 'store');
  const visible = await Tab.open(t, peer, 'store');
  const unhide = await hidden.hide();

  await visible.polls('ready', 2);
  const requests = hidden.requests.length;
  await ask(peer, 'kvs/meanwhile', 'PUT', { value: 1 });
  await visible.polls('ready', 2);
  assert.equal(hidden.requests.length, requests);

  await unhide();
  await hidden.shows('#keys', 'meanwhile');
});

test('when the node is gone the page says so, and it recovers by itself', async (t) => {
  const network = await Network.ready(t, { seeds: 1, peers: 1 });
  const [seed] = network.seeds;
  const tab = await Tab.open(t, seed, 'events');
  await tab.shows('#lines', 'registration committed');
  const [firstStart] = (await tab.texts('#lines li')).slice(-1);

  await kill(seed);
  await tab.shows('#feed', /^no answer; shown as of \d+ s ago$/);

  network.seeds.push(await network.node('seed', portOf(seed), '--http', new URL(seed.url).host));
  await tab.shows('#feed', /^live$/);
  await tab.until('#lines li', (lines) => lines.length > 0 && !lines.includes(firstStart));
});

test('the error of a gateway is no answer, also if it is JSON', async (t) => {
  const { peers } = await Network.ready(t, { seeds: 1, peers: 1 });
  const tab = await Tab.open(t, peers[0], '');

  let isBroken = true;
  await tab.page.setRequestInterception(true);
  tab.page.on('request', (request) => {
    if (isBroken) request.respond({ status: 502, body: '{"message":"upstream unavailable"}' });
    else request.continue();
  });
  await tab.shows('#feed', /^no answer/);

  isBroken = false;
  await tab.shows('#feed', /^live$/);
});

test('more windows of one peer than the browser has connections all follow it', async (t) => {
  const {
    peers: [peer],
  } = await Network.ready(t, { seeds: 1, peers: 1 });
  const tabs = [await Tab.open(t, peer, 'store?key=shared')];
  while (tabs.length < 7)
    tabs.push(await Tab.open(t, peer, 'store?key=shared', { beside: tabs[0] }));

  await ask(peer, 'kvs/shared', 'PUT', { value: 'by all' });
  for (const tab of tabs) {
    assert.equal(await tab.page.evaluate(() => document.hidden), false);
    await tab.shows('#versions', 'by all');
    await tab.shows('#feed', /^live$/);
  }
});

test('without a quorum the page says what has stopped, what works and what to do', async (t) => {
  const network = await Network.ready(t, { peers: 4 });
  const victim = network.peers.at(-1);
  const seed = await Tab.open(t, network.seeds[0], `overlay?member=${victim.address}`);
  const peer = await Tab.open(t, network.peers[0], 'locks');
  const lost = network.seeds.splice(1);

  await kill(lost[0]);
  for (const tab of [seed, peer])
    await tab.lists('#feed', [
      'degraded: 1 seed is not responding; one more failure breaks the quorum',
    ]);
  await seed.shows('#seed-row .dead', lost[0].address);
  await seed.shows('#health', '▲ 2 of 3 seeds, quorum 2');

  await kill(lost[1]);
  await kill(victim);
  await seed.shows('#feed', /^not ready: not connected to a quorum of seeds/);
  await peer.shows('#feed', /^no quorum: /);
  await peer.shows('#claims', /^Unknown: .*seeds/);
  for (const tab of [seed, peer]) {
    await tab.shows('#notice', /No decisions are possible.*1 of 3 seeds.*still works.*What to do/s);
    for (const { address } of lost) await tab.shows('#notice', address);
  }

  // The victim is not shown as alive, and no seed has refused its death.
  await seed.shows('#health', '1 suspected');
  await seed.shows('#card', /suspect · .*Suspected and reported by/s);
  await seed.shows(
    '#card article',
    /^dead-node undecided.*no quorum.*accepts.*did not vote.*did not vote/s,
    60_000,
  );
  assert.doesNotMatch((await seed.texts('#card h3')).join(), /rejected/);

  network.peers.push(await network.peer());
  const state = /^not ready: not registered/;
  const joiner = await Tab.open(t, network.peers.at(-1), 'overlay', { size: PHONE, state });
  await joiner.shows('#members', 'the members are not known yet');
  for (const [name, tab] of Object.entries({ seed, peer, joiner }))
    await tab.inspect(`no-quorum-${name}`);

  for (const old of lost) network.seeds.push(await network.node('seed', portOf(old)));
  for (const tab of [seed, peer, joiner]) await tab.shows('#feed', /^live$/, 60_000);
  await seed.shows('#card', /dead · /, 60_000);
  await seed.lists('#notice', []);

  // The accepts of the returned seeds belong to a later proposal.
  await seed.shows('#card article', /^dead-node committed/);
  const undecided = await (await seed.find('#card article', 'undecided')).evaluate(
    (card) => card.innerText,
  );
  for (const { address } of lost) assert.ok(!undecided.includes(`${address} ✓`), undecided);
});

test('a lock has its holder, and the peers that wait in their order', async (t) => {
  const { peers } = await Network.ready(t, { seeds: 1, peers: 3 });
  const [holder, first, second] = peers;
  const claim = (peer) => ask(peer, 'claims/leader?wait=1m&ttl=10m', 'PUT');
  const { token } = await claim(holder);
  const tab = await Tab.open(t, holder, 'locks');
  await tab.shows('#claims tr', new RegExp(`leader\\s+${holder.address}\\s+nobody.*${token}`, 's'));

  const granted = claim(first);
  await tab.lists('#claims li', [first.address]);
  // This claim still waits when the network ends.
  claim(second).catch(() => {});
  await tab.lists('#claims li', [first.address, second.address]);
  await tab.inspect('waiters');

  await tab.page.setViewport(PHONE);
  assert.ok(await tab.isInView('#claims li', second.address));
  assert.ok(await tab.page.$eval('#claims', (table) => table.scrollWidth <= table.clientWidth));
  await tab.inspect('waiters-phone');

  // The age of a lock does not depend on the browser's clock.
  await tab.shiftClock(3 * 3600_000);
  await tab.polls('claims', 2);
  await tab.shows('#claims [data-title="held for"]', /^\d+ (s|min)$/);

  await ask(holder, `claims/leader?token=${token}`, 'DELETE');
  await granted;
  await tab.lists('#claims a', [first.address, second.address]);
});

test('without seeds the view Locks says that there are none', async (t) => {
  const network = await Network.ready(t, { seeds: 0, peers: 0 });
  const port = await freePort();
  network.peers.push(await network.node('peer', port, '--peers', `127.0.0.1:${port}`));

  const tab = await Tab.open(t, network.peers[0], 'locks');
  await tab.shows('#claims', /^This network has no seeds, so it has no locks/);
});

test('the events', async (t) => {
  const network = await Network.ready(t, { peers: 2 });
  const [seed] = network.seeds;
  const tab = await Tab.open(t, seed, 'events');
  await tab.shows('#lines li', 'registration committed');

  async function addPeer() {
    const peer = await network.peer();
    network.peers.push(peer);
    await until('it is ready', async () => (await ask(peer, 'ready')).ready);
    return peer;
  }

  await t.test('each time has its zone', async () => {
    for (const time of await tab.texts('#lines time')) assert.match(time, /^[\d:.]{12} [A-Z]/);
  });

  await t.test('the filter finds what is on the screen, and outlasts a reload', async () => {
    const line = (await tab.texts('#lines li')).find((text) => text.includes('votes='));
    for (const words of [line, line.match(/votes=\S+/)[0]]) {
      await tab.fill('[name=words]', words);
      await tab.until(
        '#lines li',
        (all) => all.includes(line) && all.every((text) => text.includes(words)),
      );
    }

    await tab.page.reload();
    await tab.until(
      '#lines li',
      (all) => all.includes(line) && all.every((text) => text.includes('votes=')),
    );
    await tab.fill('[name=words]', '');
  });

  await t.test('the filter finds each line that is copied from the log file', async () => {
    const log = readFileSync(join(network.place, 'outputfile.txt'), 'utf8').split('\n');
    const lines = log.slice(0, -1).filter((line) => line.includes(` seed ${seed.address} `));
    assert.ok(lines.some((line) => / peer=.* reason="/.test(line)));

    for (const line of lines) {
      const event = line.split(' ').slice(4).join(' ');
      await tab.fill('[name=words]', line);
      await tab.until(
        '#lines li',
        (all) => all.length > 0 && all.every((it) => it.endsWith(event)),
      );
    }
    await tab.fill('[name=words]', '');
  });

  await t.test('a selected text outlasts new lines', async () => {
    const line = await tab.find('#lines li', 'registration committed');
    await line.evaluate((row) => getSelection().selectAllChildren(row));
    const selection = () => tab.page.evaluate(() => getSelection().toString());
    const selected = await selection();

    await tab.shows('#lines', (await addPeer()).address);
    assert.match(selected, /registration committed/);
    assert.equal(await selection(), selected);
  });

  await t.test('a held list shows its age, and gets no lines', async () => {
    await tab.click('[name=hold]');
    await tab.shows('#lines', /Paused as of \d+ s ago/);
    const { address } = await addPeer();
    await tab.polls('ready', 2);
    assert.ok(!(await tab.texts('#lines')).join().includes(address));

    await tab.click('[name=hold]');
    await tab.shows('#lines', address);
  });

  await t.test('the link to the content keeps the view', async () => {
    await tab.page.focus('#skip');
    await tab.page.keyboard.press('Enter');
    assert.deepEqual(await tab.page.evaluate(() => [location.hash, document.activeElement.id]), [
      '#events',
      'view',
    ]);
  });
});
