// Measures the dashboard in a network of real processes: `npm run figures`, after `cargo build --release`.
// PEERS sets the number of peers (500).

import { readFileSync } from 'node:fs';
import { launchBrowser } from './browser.mjs';
import { Network, until } from './network.mjs';

const PEERS = Number(process.env.PEERS ?? 500);
const PAGES = 10;
const SECONDS = 10;

const pause = (seconds) => new Promise((done) => setTimeout(done, seconds * 1000));
/** Processor time of a process in seconds. */
const used = ({ child }) => {
  const fields = readFileSync(`/proc/${child.pid}/stat`, 'utf8').split(') ')[1].split(' ');
  return (Number(fields[11]) + Number(fields[12])) / 100;
};
const median = (all) => [...all].sort((a, b) => a - b)[Math.floor(all.length / 2)];
const say = (what, figure) => console.log(`${what.padEnd(64)} ${figure}`);

const network = await Network.start({ peers: PEERS });
const [seed] = network.seeds;
const topology = async () => (await fetch(`${seed.url}topology`)).json();
await until(
  'all are linked',
  async () => {
    const { nodes, links } = await topology();
    return nodes.filter(({ degree }) => degree > 0).length === PEERS && links.length >= 2.5 * PEERS;
  },
  120_000,
);
const browser = await launchBrowser();

/** Opens a window with connections of its own. */
async function open() {
  const context = await browser.createBrowserContext();
  const page = await context.newPage();
  await page.setViewport({ width: 1280, height: 900 });
  return page;
}

const page = await open();
const paints = [];
for (let i = 0; i < 5; i += 1) {
  await page.goto('about:blank');
  await page.goto(seed.url);
  await page.waitForSelector('#members td');
  paints.push(
    await page.evaluate(() => performance.getEntriesByName('first-contentful-paint')[0].startTime),
  );
}
say('first paint', `${median(paints).toFixed(0)} ms`);

await page.close();

await pause(3);
const share = async () => {
  const before = used(seed);
  await pause(SECONDS);
  return (used(seed) - before) / SECONDS;
};
const alone = await share();
const pages = await Promise.all(Array.from({ length: PAGES }, open));
let asked = 0;
for (const one of pages)
  one.on('request', () => {
    asked += 1;
  });
await Promise.all(pages.map((one) => one.goto(seed.url)));
await pause(5);
asked = 0;
const watched = await share();
say(
  `a seed with ${PAGES} pages that ask ${(asked / SECONDS).toFixed(1)} times a second, of a core (without: ${(100 * alone).toFixed(1)} %)`,
  `${(100 * (watched - alone)).toFixed(1)} %`,
);
await Promise.all(pages.map((one) => one.close()));
await network.stop();

// The page without the network's load: it shows an invented network that changes five times a second.
const few = await Network.start({ peers: 1 });
const [nodes, changes] = [[], 5];
let [links, next] = [[], 0];
const join = () => {
  next += 1;
  const address = `10.0.0.1:${next}`;
  const picked = new Set(
    [1, 2, 3].map(() => nodes[Math.floor(nodes.length * Math.random() ** 2.5)]).filter(Boolean),
  );
  links.push(...[...picked].map((other) => [address, other.address]));
  nodes.push({ address, status: 'alive' });
};
for (let i = 0; i < PEERS; i += 1) join();
const smooth = await open();
await smooth.setRequestInterception(true);
smooth.on('request', (request) => {
  const invented = { '/members': { members: nodes }, '/topology': { links } }[
    new URL(request.url()).pathname
  ];
  if (invented) request.respond({ body: JSON.stringify(invented) });
  else request.continue();
});
await smooth.goto(few.seeds[0].url);
await pause(6);
const changing = setInterval(() => {
  const [gone] = nodes.splice(Math.floor(Math.random() * nodes.length), 1);
  links = links.filter((link) => !link.includes(gone.address));
  join();
}, 2000 / changes);
const frames = await smooth.evaluate(async (seconds) => {
  const end = performance.now() + seconds * 1000;
  let frames = 0;
  for (; performance.now() < end; frames += 1) await new Promise(requestAnimationFrame);
  return frames / seconds;
}, SECONDS);
clearInterval(changing);
say(`frames a second, ${PEERS} members, ${changes} changes a second`, frames.toFixed(1));
await browser.close();
await few.stop();
