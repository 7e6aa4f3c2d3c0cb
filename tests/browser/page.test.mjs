// The dashboard in a real browser, against real processes. `npm ci && npm test` in this directory; the programs
// have to be built, and chromium on PATH or in CHROMIUM. Screenshots are in `target/browser`; `dashboard.png` is the one
// in README.md.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { mkdirSync, readFileSync, statSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { launchChromium } from './chromium.mjs';
import { Network, ask, freeze, until } from './network.mjs';

const AXE = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');
const shots = fileURLToPath(new URL('../../target/browser', import.meta.url));
const HOSTILE = '<img src=x onerror="window.hacked = 1"><script>window.hacked = 1</script>';
const LOOKS = [[1280, 900, 'light'], [1280, 900, 'dark'], [390, 844, 'light'], [390, 844, 'dark']];
const LONG = `${HOSTILE}${'W'.repeat(170)}`;
const VIEWS = { seeds: ['overlay', 'votes', 'events'], peers: ['overlay', 'messages', 'store', 'locks', 'links', 'events'] };

let network, browser;
/** Errors of all pages, violations of the content policy, and requests to other sites. */
const wrong = [];

before(async () => {
  mkdirSync(shots, { recursive: true });
  [network, browser] = await Promise.all([Network.start(), launchChromium()]);
  await until('all have links', async () => {
    const { nodes } = await ask(network.seeds[0], 'topology');
    return nodes.length === 12 && nodes.every(({ degree }) => degree >= 3);
  });
});
after(async () => {
  await browser?.close();
  await network?.stop();
});

const header = (page, state) => page.locator('#feed', { hasText: state }).waitFor();

/** Opens the page of a node and records its errors. */
async function open(node, view, [width, height, colorScheme] = LOOKS[0], more = {}, state = /^live$/) {
  // The browser would log the 503 of a node that is still starting.
  if (state.test('live')) await until('the node is ready', async () => (await ask(node, 'ready')).ready);
  const context = await browser.newContext({ viewport: { width, height }, colorScheme, ...more });
  const page = await context.newPage();
  page.on('console', (message) => { if (message.type() !== 'log') wrong.push(`${view}: ${message.text()}`); });
  page.on('pageerror', (error) => wrong.push(`${view}: ${error.stack}`));
  page.on('request', (request) => { if (!request.url().startsWith(node.url)) wrong.push(`${view} asks ${request.url()}`); });
  await page.addInitScript(() => addEventListener('securitypolicyviolation', (event) => console.error('forbidden', event.blockedURI)));
  await page.goto(`${node.url}#${view}`);
  await header(page, state);
  return page;
}

/** The violations of accessibility rules in the present view. */
async function violations(page) {
  // The page's content policy would block axe, which is not part of the page.
  if (!await page.evaluate(() => 'axe' in window)) await page.evaluate(AXE);
  const found = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }));
  return found.violations.map(({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).slice(0, 3)}`);
}

const excessWidth = (page) => page.evaluate(() => document.documentElement.scrollWidth - innerWidth);

/** The content of the graph when it has stopped moving. */
const drawn = (page) => page.evaluate(() => {
  const { list, links, heat } = window.overlayGraph;
  return { still: heat === 0, nodes: list.map(({ id }) => id).sort(), links: links.map(([a, b]) => [a.id, b.id].sort().join()).sort() };
});

test('a message is seen going round, and what is in it stays text', async () => {
  const page = await open(network.peers[0], 'messages');
  await page.getByLabel('Publish').fill(HOSTILE);
  await page.getByText('Send to all').click();
  await page.getByText('12 of 12 members had it').waitFor();
  assert.equal(await page.locator('#spread svg path.line').count(), 1);
  assert.equal(await page.locator('#spread tbody tr').count(), 12);
  await page.context().close();
});

test('concurrent values stand beside each other until one is kept', async () => {
  const write = (peer, value) => ask(peer, 'kvs/colour', 'PUT', { value, 'causal-metadata': {} });
  await Promise.all([write(network.peers[1], 'red'), write(network.peers[2], HOSTILE)]);
  await ask(network.peers[1], `kvs/${encodeURIComponent(HOSTILE.slice(0, 45))}`, 'PUT', { value: 1 });
  await until('both are everywhere', async () => (await ask(network.peers[0], 'kvs/colour')).siblings?.length === 2);
  const page = await open(network.peers[0], 'store');
  await page.locator('#keys li', { hasText: '▲ siblings' }).getByRole('button', { name: 'colour' }).click();
  await until('both are shown', async () => (await page.locator('.version').count()) === 2);
  await page.locator('.version', { hasText: 'red' }).getByText('Keep this one').click();
  await until('one is left', async () => (await page.locator('.version').count()) === 1);
  await until('everywhere', async () => (await ask(network.peers[3], 'kvs/colour')).value === 'red');
  // A change at another node appears without a reload.
  await ask(network.peers[2], 'kvs/colour', 'PUT', { value: 'green', ttl: '1h' });
  await page.locator('.version', { hasText: new RegExp(`green.*written ../../${new Date().getFullYear()}.*ttl 1h`) }).waitFor();
  await until('the mark is gone', async () => await page.getByText('▲ siblings').count() === 0);
  await page.context().close();
});

test('the kept sibling keeps its own ttl, or its lack of one', async () => {
  const peer = network.peers[0];
  for (const [kept, ttl] of [['brief', '1h 30m'], ['lasting', undefined]]) {
    await ask(peer, `kvs/${kept}`, 'PUT', { value: 'brief', ttl: '90m', 'causal-metadata': {} });
    await ask(peer, `kvs/${kept}`, 'PUT', { value: 'lasting', 'causal-metadata': {} });
    const page = await open(peer, `store/${kept}`);
    await page.locator('.version', { hasText: kept }).getByText('Keep this one').click();
    const found = await until('one is left', async () => { const now = await ask(peer, `kvs/${kept}`); return !now.siblings && now; });
    assert.deepEqual([found.value, found.ttl], [kept, ttl]);
    await page.context().close();
  }
});

test('the overlay is that of the seeds; a peer that dies is suspect, then dead, with the votes on its card', async () => {
  const [seed, victim] = [network.seeds[0], network.peers.at(-1)];
  const page = await open(seed, 'overlay');
  const { nodes, links } = await ask(seed, 'topology');
  const picture = await until('the graph stands still', async () => { const now = await drawn(page); return now.still && now; });
  assert.deepEqual(picture.nodes, nodes.map(({ address }) => address).sort());
  assert.deepEqual(picture.links, links.map((link) => link.sort().join()).sort());
  await page.evaluate((id) => {
    const graph = window.overlayGraph;
    window.drawnStates = [];
    const look = graph.look.bind(graph);
    graph.look = (node, now) => {
      const is = look(node, now);
      if (node.id === id && window.drawnStates.at(-1) !== is) window.drawnStates.push(is);
      return is;
    };
  }, victim.address);
  await page.getByLabel('Find').fill(victim.address);
  await page.keyboard.press('Enter');
  victim.child.kill('SIGKILL');
  await page.locator('#card h3', { hasText: 'dead-node committed' }).waitFor();
  assert.match(await page.locator('#card').innerText(), /✓ accepts: probe/);
  await until('it is drawn as dead', () => page.evaluate(() => window.drawnStates.at(-1) === 'dead'));
  // Under load the other seeds may commit the death before this one proposes it.
  const proposed = await page.evaluate(async () => (await import('/dashboard/parts.js')).log.lines.some(({ event }) => event === 'dead-node proposed'));
  // A poll may bring the death before the log brings the proposal. The suspicion is then drawn afterwards.
  if (proposed) await until('it is drawn as suspect, then dead', () => page.evaluate(() => window.drawnStates.slice(-2).join() === 'suspect,dead'));
  await page.getByLabel('Find').fill('');
  await page.getByLabel('Find').blur();
  await page.setViewportSize({ width: 1200, height: 620 });
  await until('the graph stands still', async () => (await drawn(page)).still);
  await page.screenshot({ path: join(shots, 'dashboard.png') });
  await page.context().close();
});

test('when the node is gone the page says so, and it recovers by itself', async () => {
  const port = network.seeds[2].address.split(':')[1];
  const first = network.seeds[2];
  const page = await open(first, 'votes');
  const gone = new Promise((done) => first.child.once('exit', done));
  const before = wrong.length;
  first.child.kill('SIGKILL');
  await gone;
  await page.getByText(/shown as of \d+ s ago/).waitFor();
  network.seeds[2] = await network.node('seed', port, '--http', first.url.slice(7, -1));
  await page.getByText('live', { exact: true }).waitFor();
  // The browser logs each failed request.
  assert.ok(wrong.splice(before).every((what) => /Failed to load resource|ERR_/.test(what)));
  await page.context().close();
});

test('more pages can be open than a browser has connections, since hidden ones give theirs back', async () => {
  const { url } = network.peers[0];
  const context = await browser.newContext();
  // A headless browser never hides a page, so the test simulates it.
  const hide = (page, hidden) => page.evaluate((is) => {
    Object.defineProperty(document, 'hidden', { configurable: true, get: () => is });
    document.dispatchEvent(new Event('visibilitychange'));
  }, hidden);
  const live = (page) => page.getByText('live', { exact: true }).waitFor({ timeout: 10_000 });
  const pages = [];
  for (let opened = 0; opened < 8; opened += 1) {
    const page = await context.newPage();
    await page.goto(`${url}#links`);
    await live(page);
    await hide(page, true);
    // A link or the back button may change the view meanwhile.
    await page.evaluate(() => { location.hash = 'store'; });
    pages.push(page);
  }
  await hide(pages[0], false);
  await live(pages[0]);
  await pages[0].locator('#replicas td').first().waitFor();
  await context.close();
});

test('with the keyboard alone, and with less motion', async () => {
  const page = await open(network.seeds[0], 'overlay', LOOKS[0], { reducedMotion: 'reduce' });
  assert.ok((await drawn(page)).still, 'nothing moves');
  const at = () => page.evaluate(() => document.activeElement.matches('a, button') ? document.activeElement.textContent : '');
  const reach = async (what) => {
    for (let pressed = 0; !(await at()).includes(what); pressed += 1) {
      assert.ok(pressed < 60, `no way to ${what}`);
      await page.keyboard.press('Tab');
    }
  };
  await reach('Votes');
  await page.keyboard.press('Enter');
  await page.getByText('Last decisions').waitFor();
  await reach('127.0.0.1:');
  const member = await at();
  await page.keyboard.press('Enter');
  await page.locator('#card h2', { hasText: member }).waitFor();
  await page.context().close();
});

test('each view is readable by everybody: axe finds nothing, wide and narrow, light and dark', async () => {
  await ask(network.peers[1], 'claims/leader?wait=10s&ttl=10m', 'PUT');
  for (const [kind, views] of Object.entries(VIEWS)) {
    for (const look of LOOKS) {
      const page = await open(network[kind][0], views[0], look, { reducedMotion: 'reduce' });
      for (const view of views) {
        await page.evaluate((name) => { location.hash = name; }, view);
        if (view === 'store') await page.getByRole('button', { name: 'colour' }).click();
        await page.locator(`#view-${view} td, #view-${view} li`).first().waitFor();
        await page.screenshot({ path: join(shots, `${kind}-${view}-${look[0]}-${look[2]}.png`) });
        assert.deepEqual(await violations(page), [], `${kind} ${view} ${look}`);
        const over = await excessWidth(page);
        assert.ok(over <= 0, `${kind} ${view} ${look}: ${over} pixels too wide`);
      }
      await page.context().close();
    }
  }
});

test('held names are shown, and are unknown while the seeds are down', async (t) => {
  const small = await Network.start({ seeds: 1, peers: 1 });
  t.after(() => small.stop());
  const { token } = await ask(small.peers[0], 'claims/leader?wait=10s&ttl=10m', 'PUT');
  const page = await open(small.peers[0], 'locks');
  await page.locator('#claims tr', { hasText: 'leader' }).getByText(String(token)).waitFor();
  await page.locator('#claims').getByText(/^[1-9]\d? s$/).waitFor();
  const before = wrong.length;
  small.seeds[0].child.kill('SIGKILL');
  await page.locator('#claims').getByText(/^Unknown: .*seeds/).waitFor();
  await header(page, /^no quorum: .*0 of 1 seeds reachable$/);
  await page.screenshot({ path: join(shots, 'no-quorum.png'), fullPage: true });
  await page.context().close();
  assert.ok(wrong.splice(before).every((what) => /status of 503/.test(what)));
});

test('the header shows a lost quorum and a node that is not ready, and recovers by itself', async (t) => {
  const small = await Network.start({ peers: 1 });
  t.after(() => small.stop());
  const [seed, peer] = [await open(small.seeds[0], 'overlay'), await open(small.peers[0], 'overlay')];
  const before = wrong.length;
  const killed = small.seeds.splice(1);
  await Promise.all(killed.map(({ child }) => new Promise((done) => { child.once('exit', done).kill('SIGKILL'); })));
  await header(seed, /^not ready: not connected to a quorum of seeds; waiting for [^;]+; 1 of 3 seeds reachable$/);
  await header(peer, /^no quorum: registered; .*1 of 3 seeds reachable$/);
  small.peers.push(await small.peer());
  const joiner = await open(small.peers[1], 'overlay', LOOKS[2], {}, /^not ready: not registered/);
  await joiner.getByText('the members are not known yet').waitFor();
  const pages = { seed, peer, joiner };
  for (const [name, page] of Object.entries(pages)) {
    await page.screenshot({ path: join(shots, `not-ready-${name}.png`) });
    assert.deepEqual(await violations(page), [], name);
  }
  for (const { address } of killed) small.seeds.push(await small.node('seed', address.split(':')[1]));
  for (const page of Object.values(pages)) {
    await header(page, /^live$/);
    await page.context().close();
  }
  assert.ok(wrong.splice(before).every((what) => /status of 503/.test(what)));
});

test('a dead seed and a dead member are visible on the first page', async (t) => {
  const small = await Network.start({ peers: 3 });
  t.after(() => small.stop());
  const pages = { seed: await open(small.seeds[0], 'overlay'), peer: await open(small.peers[0], 'overlay') };
  for (const { child } of [small.seeds[2], small.peers[2]]) child.kill('SIGKILL');
  for (const [name, page] of Object.entries(pages)) {
    await header(page, /^degraded: 1 seed does not answer$/);
    await page.locator('#health', { hasText: /▲ 2 of 3 seeds, quorum 2.*2 alive.*▲ 1 dead.*ready/ }).waitFor();
    await page.locator('#seed-row .dead', { hasText: small.seeds[2].address }).waitFor();
    assert.match(await page.locator('h1').innerText(), /rumormill \d+\.\d+\.\d+/);
    await page.screenshot({ path: join(shots, `dead-seed-${name}.png`) });
    assert.deepEqual(await violations(page), [], name);
    await page.context().close();
  }
});

test('a dead member is the first row, in view on a phone', async (t) => {
  const small = await Network.start({ seeds: 1, peers: 4 });
  t.after(() => small.stop());
  const [watcher, leaver, , victim] = small.peers.toSorted((a, b) => a.address.split(':')[1] - b.address.split(':')[1]);
  await until('all are members', async () => (await ask(watcher, 'members')).members?.length === 4);
  const pages = { seed: await open(small.seeds[0], 'overlay', LOOKS[2]), peer: await open(watcher, 'overlay', LOOKS[2]) };
  victim.child.kill('SIGKILL');
  leaver.child.kill('SIGTERM');
  for (const [name, page] of Object.entries(pages)) {
    const statuses = () => page.locator('#members td:nth-child(2)').allTextContents();
    await until(`the order at a ${name}`, async () => (await statuses()).join() === 'dead,alive,alive,left');
    await page.screenshot({ path: join(shots, `dead-first-${name}.png`) });
    await page.context().close();
  }
});

test('a full disk is named on the first page', async () => {
  const page = await open(network.peers[0], 'overlay', LOOKS[2]);
  // A small volume needs root, so the reason comes from the peer's source. `tests/e2e/store/disk.rs` fills a real one.
  const [, full] = readFileSync(new URL('../../src/proto/peer/readiness.rs', import.meta.url), 'utf8').match(/DISK_FULL: &str =\s+"(.*)";/);
  const state = await ask(network.peers[0], 'ready');
  await page.route('**/ready', (route) => route.fulfill({ json: { ...state, reason: state.reason + full } }));
  await page.locator('#feed.broken', { hasText: /^the disk is full.*free some space/ }).waitFor();
  await page.locator('#health .dead', { hasText: '▲ disk full' }).waitFor();
  await page.screenshot({ path: join(shots, 'disk-full.png') });
  assert.ok(await excessWidth(page) <= 0);
  await page.unroute('**/ready');
  await header(page, /^live$/);
  assert.equal(await page.getByText('disk full').count(), 0);
  await page.context().close();
});

test('messages show their topic, and long text does not widen the page', async () => {
  for (const [topic, payload] of [['deploy', 'version 7'], [LONG, 'W'.repeat(500)], [undefined, 'no topic']]) {
    await ask(network.peers[0], 'gossip', 'POST', { topic, payload });
  }
  for (const look of [LOOKS[0], LOOKS[3]]) {
    const page = await open(network.peers[0], 'messages', look);
    const topics = (payload) => page.locator('#latest li', { hasText: payload }).locator('.topic').allTextContents();
    await page.getByRole('button', { name: 'no topic' }).waitFor();
    assert.deepEqual([await topics('version 7'), await topics('from'), await topics('no topic')], [['deploy'], [LONG, 'deploy'], []]);
    await page.getByRole('button', { name: 'WWW' }).click();
    assert.equal(await page.locator('#spread h2 .topic').textContent(), LONG);
    await page.screenshot({ path: join(shots, `topics-${look[0]}.png`) });
    assert.ok(await excessWidth(page) <= 0);
    assert.deepEqual(await violations(page), []);
    assert.equal(await page.evaluate(() => window.hacked), undefined);
    await page.context().close();
  }
});

test('the tag `name` is shown beside the address, as text', async (t) => {
  const small = await Network.start({ seeds: 1, peers: 3 });
  t.after(() => small.stop());
  const [here, web, long] = small.peers;
  await until('the peer is ready', async () => (await ask(long, 'ready')).ready);
  await ask(long, 'tags', 'PUT', { name: LONG, note: 'W'.repeat(200) });
  await ask(long, `claims/${'W'.repeat(60)}?wait=10s&ttl=10m`, 'PUT');
  for (const look of [LOOKS[0], LOOKS[3]]) {
    const page = await open(here, `overlay/${long.address}`, look);
    const named = (place, { address }, name) => page.locator(place, { hasText: address }).getByText(name, { exact: true }).first().waitFor();
    // A new name appears without a reload.
    const name = `web-${look[0]}`;
    await ask(web, 'tags', 'PUT', { name, role: 'web' });
    await named('#members td', web, name);
    for (const place of ['#members td', '#card h2']) await named(place, long, LONG);
    await page.screenshot({ path: join(shots, `names-${look[0]}.png`), fullPage: true });
    assert.ok(await excessWidth(page) <= 0);
    assert.deepEqual(await violations(page), []);
    await ask(web, 'gossip', 'POST', { payload: 'hello' });
    for (const [view, place] of [['locks', '#claims td'], ['messages', '#latest li'], ['links', '#ends td'], ['store', '#replicas td']]) {
      await page.evaluate((to) => { location.hash = to; }, view);
      await (view === 'locks' ? named(place, long, LONG) : named(place, web, name));
      assert.ok(await excessWidth(page) <= 0, view);
    }
    assert.equal(await page.evaluate(() => window.hacked), undefined);
    await page.context().close();
  }
});

/** The labels of the graph's next frame and of the charts, each with its box and that of its picture. */
const labels = (page) => page.evaluate(() => {
  const canvas = document.getElementById('graph');
  const [pen, frame] = [canvas.getContext('2d'), canvas.getBoundingClientRect().toJSON()];
  const graph = [];
  pen.fillText = (text, x, y) => {
    const { width, actualBoundingBoxAscent: up, actualBoundingBoxDescent: down } = pen.measureText(text);
    const [from, to] = [{ x: x - width / 2, y: y - up }, { x: x + width / 2, y: y + down }].map((point) => pen.getTransform().transformPoint(point));
    graph.push({ text, frame, left: frame.x + from.x, top: frame.y + from.y, right: frame.x + to.x, bottom: frame.y + to.y });
    CanvasRenderingContext2D.prototype.fillText.call(pen, text, x, y);
  };
  if (frame.width) window.overlayGraph.draw();
  delete pen.fillText;
  const box = (element) => element.getBoundingClientRect().toJSON();
  const charts = [...document.querySelectorAll('section:not([hidden]) .chart text')].map((text) => ({ text: text.textContent, frame: box(text.parentNode), ...box(text) }));
  return { graph, charts };
});

/** The labels that overlap another one or leave their picture by more than a pixel. */
function collisions(all) {
  const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  const cut = ({ frame, left, right, top, bottom }) => Math.max(frame.left - left, right - frame.right, frame.top - top, bottom - frame.bottom) > 1;
  return all.filter((one) => cut(one) || all.some((other) => other !== one && overlap(one, other))).map(({ text }) => text);
}

test('networks of 3, 12, 30 and 40 peers', async (t) => {
  const grown = await Network.start({ seeds: 1, peers: 0 });
  t.after(() => grown.stop());
  for (const size of [3, 12, 30, 40]) {
    while (grown.peers.length < size) {
      const name = grown.peers.length === 1 ? LONG : `web-${grown.peers.length}`;
      const tags = grown.peers.length % 3 ? ['--tag', `name=${name}`, '--tag', 'role=web'] : [];
      grown.peers.push(await grown.node('peer', 0, '--gossip-count', '0', ...tags));
    }
    for (const kind of ['seeds', 'peers']) {
      const page = await open(grown[kind][0], 'overlay', LOOKS[0], { reducedMotion: 'reduce' });
      await until('all are listed', async () => await page.locator('#members tbody tr').count() === size);
      const resize = async (width, height) => {
        await page.setViewportSize({ width, height });
        await page.evaluate(() => new Promise((done) => { requestAnimationFrame(() => requestAnimationFrame(done)); }));
      };
      if (size <= 30) await t.test(`${size} members are on the first screen at ${kind}`, async () => {
        for (const [width, height] of [[1280, 720], [1440, 900]]) {
          await resize(width, height);
          const hidden = await page.evaluate(() => {
            const place = document.getElementById('members');
            return [place.querySelector('table').getBoundingClientRect().bottom - innerHeight, place.scrollHeight - place.clientHeight, place.scrollWidth - place.clientWidth];
          });
          assert.ok(Math.max(...hidden) <= 0, `${width}x${height}: ${hidden} pixels are hidden`);
        }
      });
      await t.test(`the labels of ${size} members do not overlap at ${kind}`, async () => {
        for (const [width, height] of [[1280, 720], [1440, 900], [1000, 700], [390, 844], [320, 600]]) {
          await resize(width, height);
          await page.screenshot({ path: join(shots, `${kind}-${size}-${width}.png`), fullPage: width < 960 });
          const { graph, charts } = await labels(page);
          assert.deepEqual(collisions([...graph, ...charts]), [], `width ${width}`);
          const symbols = await page.evaluate(() => window.overlayGraph.list.map(({ degree }) => degree));
          assert.ok(kind === 'seeds' || !symbols.includes(0), 'a loose dot looks like a partition');
          assert.ok(graph.length >= (width < 1280 ? 1 : symbols.length / 2), `width ${width}: only ${graph.length} labels`);
          assert.ok(await excessWidth(page) <= 0, `width ${width}`);
        }
      });
      await page.context().close();
    }
  }
});

test('the labels of the charts do not overlap, whatever the range', async () => {
  const page = await open(network.peers[0], 'messages', LOOKS[2]);
  for (const most of [0.1, 1, 7, 30, 1000, 50_000]) {
    await page.evaluate(async (last) => {
      const { coverage, degrees } = await import('/dashboard/charts.js');
      const links = Array.from({ length: 1000 }, (_, rank) => Math.ceil(Math.min(last, 1000) / (rank + 1)));
      document.getElementById('spread').replaceChildren(coverage([0, last], 2), degrees(links)[0]);
    }, most);
    assert.deepEqual(collisions((await labels(page)).charts), [], `up to ${most}`);
  }
  await page.context().close();
});

test('the first page of a seed and of a peer names a member with a slow disk, and one that lags', async (t) => {
  const own = await Network.start({ seeds: 1, peers: 4, disks: true });
  const [writer, , slow, late] = own.peers;
  const pages = [await open(own.seeds[0], ''), await open(writer, '')];
  for (const peer of own.peers) await until('ready', async () => (await ask(peer, 'ready')).ready);
  const tracer = spawn('strace', ['-f', '-e', 'trace=fsync,fdatasync', '-e', 'inject=fsync,fdatasync:delay_exit=800000', '-p', `${slow.child.pid}`], { stdio: 'ignore' });
  t.after(async () => {
    for (const page of pages) await page.context().close();
    tracer.kill();
    await own.stop();
  });
  const areNamed = async (words) => (await Promise.all(pages.map((page) => page.locator('#health').textContent()))).every((text) => text.includes(words));
  await until('the slow disk', async () => await ask(writer, 'kvs/key', 'PUT', { value: 1 }) && areNamed(`${slow.address} has a slow disk`), 60_000);
  // A first message shows the publisher's clock. The next one arrives five seconds late.
  await ask(writer, 'gossip', 'POST', { payload: 'prompt' });
  await until('it has arrived', async () => (await ask(late, 'gossip')).messages.length);
  await freeze(late);
  await ask(writer, 'gossip', 'POST', { payloads: Array(20).fill('late') });
  setTimeout(() => late.child.kill('SIGCONT'), 5000);
  await until('the lag', () => areNamed(`${late.address} is `), 60_000);
  await pages[0].screenshot({ path: join(shots, 'slow-members.png') });
  assert.deepEqual(await violations(pages[0]), []);
});

test('nothing went wrong in any page, and nobody else was asked', async () => {
  const page = await open(network.peers[0], 'messages');
  assert.equal(await page.evaluate(() => window.hacked), undefined);
  await page.context().close();
  assert.deepEqual(wrong, []);
  assert.ok(statSync(join(shots, 'dashboard.png')).size < 200_000);
});
