// The members, their cards and their picture.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ask, kill, Network, portOf, until } from '../network.mjs';
import { PHONE, Tab } from './tab.mjs';

for (const level of ['info', 'warn']) {
  test(`the card of a member follows it after another view, at the log level ${level}`, async (t) => {
    const network = await Network.ready(t, { seeds: 1, peers: 4, isQuiet: level === 'warn' });
    const victim = network.peers.at(-1);
    const tabs = [];
    for (const [node, other] of [
      [network.seeds[0], 'Votes'],
      [network.peers[0], 'Links'],
    ]) {
      const tab = await Tab.open(t, node, 'overlay');
      await tab.click('#members a', victim.address);
      await tab.shows('#card', /alive · /);
      await tab.click('nav a', other);
      await tab.shows('nav [aria-current]', other);
      await tab.click('nav a', 'Overlay');
      await tab.shows('#card', /alive · /);
      tabs.push(tab);
    }

    await kill(victim);
    for (const tab of tabs) {
      await tab.shows('#members tr', new RegExp(`${victim.address}\\s+dead`));
      assert.match((await tab.texts('#card'))[0], /dead · /);
      await tab.shows('#health', /3 alive.*▲ 1 dead.*ready/s);

      await tab.page.reload();
      await tab.shows('#card h2', victim.address);
    }
  });
}

test('the picture is the overlay, and a death has the reporters and votes of the logs', async (t) => {
  const { seeds, peers } = await Network.ready(t);
  const [seed] = seeds;
  const victim = peers.at(-1);
  const tab = await Tab.open(t, seed, 'overlay', { size: { width: 1280, height: 720 } });

  await until('the picture has the links of the seed', async () => {
    const { links } = await ask(seed, 'topology');
    const drawn = await tab.graph();
    return (
      links.length >= 18 &&
      drawn.links.join() ===
        links
          .map((link) => link.sort().join())
          .sort()
          .join()
    );
  });
  await tab.draws(peers.map(({ address }) => `${address} alive`));

  await tab.fill('[name=find]', victim.address);
  await tab.page.keyboard.press('Enter');
  await kill(victim);
  await tab.shows('#card h3', 'dead-node committed');
  await tab.draws(peers.map((peer) => `${peer.address} ${peer === victim ? 'dead' : 'alive'}`));

  const hasLogged = async (node, isWanted) =>
    (await ask(node, 'events?watch=false')).lines.some(isWanted);
  const isReport = ({ event }) => event.startsWith(`Dead Node:${victim.address}:`);
  const reporters = [];
  for (const peer of peers.slice(0, -1))
    if (await hasLogged(peer, isReport)) reporters.push(peer.address);
  assert.ok(reporters.length >= 2);
  for (const address of reporters) await tab.shows('#reports li', address);

  // A seed may still vote after the decision, so its log is read again for each look at the page.
  const isVote = ({ event, on, peer }) =>
    event === 'vote' && on === 'dead-node' && peer === victim.address;
  for (const node of seeds) {
    await tab.until('#card article:first-of-type li', async (votes) => {
      const vote = (await hasLogged(node, isVote)) ? '✓ accepts: probe' : 'had not voted';
      return votes.some((text) => text.includes(`${node.address} ${vote}`));
    });
  }

  // This is the picture of README.md.
  await tab.fill('[name=find]', '');
  await tab.page.$eval('[name=find]', (field) => field.blur());
  await tab.graph();
  await tab.shot('dashboard');
});

test('each seed shows a false accusation as rejected, and not as a report of the death', async (t) => {
  const { seeds, peers } = await Network.ready(t, { peers: 4 });
  const accused = peers.at(-1);
  const tabs = [];
  for (const seed of seeds) tabs.push(await Tab.open(t, seed, `overlay?member=${accused.address}`));

  async function accuse(peer) {
    const path = `members/${accused.address}/accuse`;
    await until('it knows the member', async () => !(await ask(peer, path, 'POST')).error);
  }

  await accuse(peers[0]);
  for (const tab of tabs) await tab.shows('#card p', 'A vote needs reports from 2 members');

  await accuse(peers[1]);
  for (const tab of tabs) {
    await tab.shows('#card article', /^dead-node rejected(.*✕ refuses: answered the probe){3}/s);
    await tab.shows('#reports', /(responded since.*){2}/s);
  }
  await tabs[0].inspect('rejected');
  const accusations = await tabs[0].texts('#reports time');

  const stopped = seeds.pop();
  await kill(stopped);
  for (const tab of tabs.slice(0, 2)) await tab.shows('#feed', /^degraded/);
  await kill(accused);

  const [tab] = tabs;
  const absence = `${stopped.address} was unreachable`;
  await tab.shows('#card article', new RegExp(`^dead-node committed.*${absence}`, 's'), 60_000);
  const reports = await tab.until('#reports time', ({ length }) => length > 0);
  assert.ok(new Set(reports).isDisjointFrom(new Set(accusations)), `${reports}`);
  await tab.inspect('death-after-accusation');
});

test('a dead member is the first row, in view on a phone', async (t) => {
  const network = await Network.ready(t, { seeds: 1, peers: 4 });
  const [watcher, leaver, , victim] = network.peers.toSorted((a, b) => portOf(a) - portOf(b));
  const tabs = [];
  for (const node of [network.seeds[0], watcher])
    tabs.push(await Tab.open(t, node, 'overlay', { size: PHONE }));

  victim.child.kill('SIGKILL');
  leaver.child.kill('SIGTERM');
  for (const tab of tabs) {
    await tab.lists('#members td:nth-child(2)', ['dead', 'alive', 'alive', 'left']);
    assert.ok(await tab.isInView('#members td', 'dead'));

    await tab.click('#members a', victim.address);
    assert.ok(await tab.isInView('#card p', 'dead · '));
  }
});

test('the chart of 8 peers has a bar for each number of links, and both axes', async (t) => {
  const {
    seeds: [seed],
  } = await Network.ready(t, { seeds: 1, peers: 8 });
  const tab = await Tab.open(t, seed, 'overlay');

  await until('the bars are those of the table', async () => {
    const degrees = new Set(await tab.texts('#members td:nth-child(3)'));
    const marks = new Set(await tab.texts('#degrees .x'));
    const bars = await tab.texts('#degrees rect');
    return bars.length > 0 && bars.length === degrees.size && degrees.isSubsetOf(marks);
  });
  assert.ok((await tab.texts('#degrees .y')).length >= 3);
  await tab.lists('#degrees text:not(.x, .y)', ['links', 'members']);
});
