// The layout of the page, and its use with a keyboard or a finger. These tests need Chromium, which
// can emulate a dark screen, less motion and touch.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ask, Network, until } from '../network.mjs';
import { DESK, HOSTILE, PHONE, Tab } from './tab.mjs';

const LONG = `${HOSTILE}${'W'.repeat(170)}`;
const CALM = { 'prefers-reduced-motion': 'reduce' };

/** For each view, its title and an element that shows that it has all its data. */
const SEED_VIEWS = { Overlay: '#card article', Votes: '#decisions article', Events: '#lines li' };
const PEER_VIEWS = {
  Overlay: '#card .alive',
  Messages: '#message td',
  Store: '#view-store:has(#replicas td) .version',
  Locks: '#claims td',
  Links: '#view-links:has(#ends td) dt',
  Events: '#lines li',
};

test('each view is readable by everybody: wide and narrow, light and dark', async (t) => {
  const { seeds, peers } = await Network.ready(t, { peers: 8 });
  const [peer, other] = peers;
  await ask(other, 'claims/leader?wait=10s&ttl=10m', 'PUT');
  await ask(other, 'gossip', 'POST', { payloads: ['hello', 'a longer message '.repeat(20)] });
  const { id } = await ask(peer, 'gossip', 'POST', { topic: 'deploy', payload: 'version 7' });
  for (const value of [{ ratio: 2.5 }, 'red']) {
    await ask(peer, 'kvs/colour', 'PUT', { value, ttl: '1h', 'causal-metadata': {} });
  }

  const hash = `overlay?member=${other.address}&key=colour&message=${id}`;
  for (const [role, node, views] of [
    ['seed', seeds[0], SEED_VIEWS],
    ['peer', peer, PEER_VIEWS],
  ]) {
    const tab = await Tab.open(t, node, hash, { media: CALM });
    for (const [title, content] of Object.entries(views)) {
      await tab.click('nav a', title);
      await tab.find(content);

      for (const [size, scheme] of [
        [DESK, 'light'],
        [DESK, 'dark'],
        [PHONE, 'dark'],
        [PHONE, 'light'],
      ]) {
        await tab.page.setViewport(size);
        await tab.emulate({ ...CALM, 'prefers-color-scheme': scheme });
        await tab.inspect(`${role}-${title.toLowerCase()}-${size.width}-${scheme}`);
      }
    }
    await tab.close();
  }
});

test('names and topics are shown as text, and long ones do not widen the page', async (t) => {
  const {
    peers: [here, web, long],
  } = await Network.ready(t, { seeds: 1, peers: 3 });
  await ask(long, 'tags', 'PUT', { name: LONG, note: 'W'.repeat(200) });
  await ask(long, `claims/${'W'.repeat(60)}?wait=10s&ttl=10m`, 'PUT');
  await ask(web, 'gossip', 'POST', { payload: 'no topic' });
  const { id } = await ask(web, 'gossip', 'POST', { topic: LONG, payload: 'W'.repeat(500) });

  for (const size of [DESK, PHONE]) {
    const tab = await Tab.open(t, here, `overlay?member=${long.address}&message=${id}`, { size });
    const showsName = (place, { address }, name) =>
      tab.until(place, (texts) =>
        texts.some((text) => text.includes(address) && text.includes(name)),
      );

    // A new name appears without a reload.
    const name = `web-${size.width}`;
    await ask(web, 'tags', 'PUT', { name, role: 'web' });
    await showsName('#members td', web, name);
    await showsName('#members td', long, LONG);
    await showsName('#card h2', long, LONG);
    await tab.fill('[name=find]', 'ROLE=Web');
    await tab.lists('#members a', [web.address]);
    await tab.fill('[name=find]', '');
    await tab.inspect(`names-${size.width}`);

    await tab.click('nav a', 'Messages');
    await showsName('#latest li', web, name);
    await tab.lists('#latest .topic, #message .topic', [LONG, LONG]);
    await tab.inspect(`topics-${size.width}`);

    for (const [title, ...named] of [
      ['Locks', '#claims td', long, LONG],
      ['Links', '#ends td', web, name],
      ['Store', '#replicas td', web, name],
    ]) {
      await tab.click('nav a', title);
      await showsName(...named);
      await tab.assertFitsWidth(title);
    }
    await tab.close();
  }
});

test('the keyboard alone leads to a member, and keeps its place while the page is drawn', async (t) => {
  const {
    seeds: [seed],
  } = await Network.ready(t, { seeds: 1, peers: 2 });
  const tab = await Tab.open(t, seed, 'overlay', { media: CALM });
  const focused = () =>
    tab.page.evaluate(() => document.querySelector('a:focus')?.textContent ?? '');

  async function tabTo(text) {
    for (let pressed = 0; !(await focused()).includes(text); pressed += 1) {
      assert.ok(pressed < 60, `no way to ${text}`);
      await tab.page.keyboard.press('Tab');
    }
  }

  await tabTo('Votes');
  await tab.page.keyboard.press('Enter');
  await tab.find('#decisions article');
  await tabTo('127.0.0.1:');
  const member = await focused();
  await tab.polls('votes', 2);
  await tab.page.keyboard.press('Enter');
  await tab.shows('#card h2', member);
});

test('a swipe or the wheel over the graph scrolls the page', async (t) => {
  const {
    seeds: [seed],
  } = await Network.ready(t, { seeds: 1, peers: 4 });
  const tab = await Tab.open(t, seed, 'overlay', {
    size: { ...PHONE, hasTouch: true },
    media: CALM,
  });
  await tab.graph();
  const { x, y } = await (await tab.page.$('#graph')).boundingBox();
  const scrolled = () => tab.page.evaluate(() => scrollY);

  await tab.page.mouse.move(x + 100, y + 200);
  await tab.page.mouse.wheel({ deltaY: 20 });
  await until('the wheel has scrolled', async () => (await scrolled()) === 20);

  const finger = await tab.page.touchscreen.touchStart(x + 100, y + 200);
  for (let moved = 20; moved <= 160; moved += 20) await finger.move(x + 100, y + 200 - moved);
  await finger.end();
  await until('the swipe has scrolled', async () => (await scrolled()) > 60);
});

/** Runs in the page. The labels of the graph's next frame, each with its box and that of the canvas. */
async function graphLabels() {
  const { graph } = await import('/dashboard/overlay.js');
  const canvas = document.getElementById('graph');
  const pen = canvas.getContext('2d');
  const frame = canvas.getBoundingClientRect().toJSON();

  const labels = [];
  pen.fillText = (text, x, y) => {
    const { width, actualBoundingBoxAscent, actualBoundingBoxDescent } = pen.measureText(text);
    const left = frame.x + x - width / 2;
    const top = frame.y + y - actualBoundingBoxAscent;
    labels.push({
      text,
      frame,
      left,
      top,
      right: left + width,
      bottom: frame.y + y + actualBoundingBoxDescent,
    });
  };
  graph.paint();
  delete pen.fillText;
  return labels;
}

/** Runs in the page. The labels of all charts, each with its box and that of its chart. */
function chartLabels() {
  const boxOf = (element) => element.getBoundingClientRect().toJSON();
  const texts = [...document.querySelectorAll('.chart text')];
  return texts.map((text) => ({
    text: text.textContent,
    frame: boxOf(text.parentNode),
    ...boxOf(text),
  }));
}

/** The labels that overlap another one, or leave their picture by more than a pixel. */
function collisions(labels) {
  const overlap = (a, b) =>
    a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  const isCut = ({ frame, left, right, top, bottom }) =>
    Math.max(frame.left - left, right - frame.right, frame.top - top, bottom - frame.bottom) > 1;

  const collides = (label) =>
    isCut(label) || labels.some((other) => other !== label && overlap(label, other));
  return labels.filter(collides).map(({ text }) => text);
}

/** Runs in the page. The pixels of the table of members that are not on the first screen. */
function hiddenPixels() {
  const place = document.getElementById('members');
  const belowWindow = place.querySelector('table').getBoundingClientRect().bottom - innerHeight;
  return Math.max(
    0,
    belowWindow,
    place.scrollHeight - place.clientHeight,
    place.scrollWidth - place.clientWidth,
  );
}

async function checkOverlay(tab, role, members) {
  await tab.until('#members tbody tr', ({ length }) => length === members);

  for (const [width, height] of [
    [1280, 720],
    [1440, 900],
    [1000, 700],
    [390, 844],
    [320, 600],
  ]) {
    const what = `${role}-${members}-${width}`;
    await tab.page.setViewport({ width, height });
    await tab.shot(what);

    const labels = await tab.page.evaluate(graphLabels);
    assert.deepEqual(collisions([...labels, ...(await tab.page.evaluate(chartLabels))]), [], what);
    await tab.assertFitsWidth(what);

    const { members: symbols, loose } = await tab.graph();
    assert.ok(role === 'seed' || loose === 0, `${what}: a loose dot looks like a partition`);
    assert.ok(
      labels.length >= (width < 1280 ? 1 : symbols.length / 2),
      `${what}: ${labels.length} labels`,
    );
    if (width >= 1280 && members <= 30)
      assert.equal(await tab.page.evaluate(hiddenPixels), 0, what);
  }
}

test('networks of 3, 12, 30 and 40 peers fit the screen, and no labels overlap', async (t) => {
  const network = await Network.ready(t, { seeds: 1, peers: 0 });
  const { seeds, peers } = network;

  for (const members of [3, 12, 30, 40]) {
    while (peers.length < members) {
      const name = peers.length === 1 ? LONG : `web-${peers.length}`;
      const tags = peers.length % 3 ? ['--tag', `name=${JSON.stringify(name)},role=web`] : [];
      peers.push(await network.node('peer', 0, '--gossip-count', '0', ...tags));
    }

    for (const [role, node] of [
      ['seed', seeds[0]],
      ['peer', peers[0]],
    ]) {
      const tab = await Tab.open(t, node, 'overlay', { media: CALM });
      await checkOverlay(tab, role, members);
      await tab.close();
    }
  }
});

test('the labels of the charts do not overlap, whatever the range', async (t) => {
  const {
    peers: [peer],
  } = await Network.ready(t, { seeds: 1, peers: 1 });
  const tab = await Tab.open(t, peer, 'locks', { size: PHONE });

  async function drawCharts(most) {
    const { degreeChart, spreadChart } = await import('/dashboard/charts.js');
    const degreesOf = (length) =>
      Array.from({ length }, (_, rank) => Math.ceil(Math.min(most, length) / (rank + 1)));
    const charts = [
      spreadChart([0, most], 256),
      ...degreeChart(degreesOf(49)),
      ...degreeChart(degreesOf(1000)),
    ];
    document
      .getElementById('view')
      .replaceChildren(...document.querySelectorAll('main > section'), ...charts);
  }

  for (const most of [0.1, 1, 7, 30, 1000, 50_000]) {
    await tab.page.evaluate(drawCharts, most);
    assert.deepEqual(collisions(await tab.page.evaluate(chartLabels)), [], `up to ${most}`);
  }
  await tab.shot('charts', { fullPage: true });
});
