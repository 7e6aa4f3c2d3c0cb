// The key-value store of this replica, and the links of this peer.

import { Snapshot, Stream, ask, byId, count, day, el, gently, isExact, link, me, renew, reveal, table } from './parts.js';

const PAGE = 100;
let after = []; // the key before this page, if any
let chosen;
const path = (key) => `kvs/${encodeURIComponent(key)}`;
const failed = (place, error) => byId(place).replaceChildren(el('p', { class: 'no' }, error.message));

/** Shows the keys up to the last requested one. */
const keys = new Snapshot('', 10_000, ({ keys: all, conflicts }) => {
  // One key more than a page is requested, to learn whether others follow.
  const more = all.length > PAGE;
  const page = all.slice(0, PAGE);
  const row = (key) => el('li', {}, el('button', { type: 'button', onclick: () => { chosen = key; value().then(() => reveal(byId('versions'))); } }, key),
    conflicts.includes(key) ? el('span', { class: 'suspect' }, ' ▲ siblings') : []);
  renew(byId('keys'), page.length ? page.map(row) : el('li', { class: 'quiet' }, 'No key.'));
  byId('more').hidden = !more && !after.length;
  byId('more').textContent = more ? 'More' : 'From the first';
  byId('more').onclick = () => { after = more ? [page.at(-1)] : []; list(); };
});
function list() {
  const from = after.length ? `&after=${encodeURIComponent(after[0])}` : '';
  keys.path = `kvs?conflicts=true&limit=${PAGE + 1}&prefix=${encodeURIComponent(byId('prefix').value)}${from}`;
  keys.soon();
}

/** Shows the versions of a key. If there are several, the user can choose the one to keep. */
const value = gently(async () => {
  const key = chosen;
  try {
    const data = await ask(`${path(key)}?versions=true`);
    if (key !== chosen) return;
    const { versions, 'causal-metadata': metadata } = data;

    // A write with this metadata replaces all versions that are shown.
    const keep = (version) => async () => {
      try {
        await ask(path(key), 'PUT', { value: version.value, ttl: version.ttl, 'causal-metadata': metadata });
        value();
      } catch (error) { failed('versions', error); }
    };

    // Without exact numbers the kept value might change.
    const canKeep = (version) => versions.length > 1 && (isExact || !/\d{16}/.test(JSON.stringify(version.value)));
    const box = (version) => el('div', { class: 'version' }, el('pre', {}, JSON.stringify(version.value, null, 1)),
      el('p', { class: 'quiet' }, `written ${day(version.ts * 1000)} at ${version.node_id}, Lamport time ${version.lamport}`),
      version.ttl ? el('p', {}, `ttl ${version.ttl}; it had ${version.expires_in} left at ${new Date().toLocaleTimeString('en-GB')}`) : [],
      canKeep(version) ? el('button', { type: 'button', onclick: keep(version) }, 'Keep this one') : []);
    byId('versions').replaceChildren(el('h2', {}, key), versions.length > 1 ? el('p', { class: 'suspect' }, `▲ ${versions.length} values were written at the same time. The first one is shown to clients until somebody settles it.`) : '',
      el('div', { class: 'siblings' }, versions.map(box)));
  } catch (error) { if (key === chosen) byId('versions').replaceChildren(el('h2', {}, key), el('p', { class: 'no' }, error.message)); }
});

/** The number of writes that each replica lacks, compared with this one. */
const replicas = new Snapshot('view', 10_000, async ({ view }) => {
  const ours = await seen(me);
  const some = view.slice(0, 50);
  const rows = await Promise.all(some.map(async (address) => {
    try {
      const theirs = await seen(address);
      const lacks = Object.entries(ours).reduce((sum, [name, number]) => sum + Math.max(0, number - (theirs[name] ?? 0)), 0);
      return [link(address), Object.values(theirs).reduce((sum, number) => sum + number, 0), lacks ? el('b', { class: 'suspect' }, `▲ lacks ${lacks}`) : '✓ has all'];
    } catch (error) { return [link(address), '–', el('b', { class: 'no' }, `✕ ${error.message}`)]; }
  }));
  renew(byId('replicas'), table(['replica', 'writes seen', 'of ours'], rows), view.length > some.length ? el('p', { class: 'quiet' }, `${some.length} of ${view.length}`) : '');
});
const seen = async (address) => (await ask(`view/${encodeURIComponent(address)}`))['causal-metadata'];

byId('prefix').addEventListener('input', () => { after = []; list(); });
byId('prefix').form.addEventListener('submit', (event) => event.preventDefault());

const changes = new Stream('kvs?watch=true', (change) => {
  keys.soon();
  if (chosen && (!change || change.key === chosen)) value();
});
export const store = {
  open(key) {
    changes.open();
    list();
    keys.start();
    replicas.start();
    chosen = key ?? chosen;
    if (chosen) value();
  },
  close() {
    keys.stop();
    replicas.stop();
    changes.close();
  },
  hear() {},
};

const ends = new Snapshot('links', 1000, ({ links: all }) => {
  const waiting = ({ congested, waiting_bytes: bytes, waiting_messages: messages, waiting_writes: writes }) => {
    const words = `${bytes} bytes${messages ? `, ${count(messages, 'message')}` : ''}${writes ? `, ${count(writes, 'write')}` : ''}`;
    return congested ? el('b', { class: 'suspect' }, `▲ ${words}, reads slowly`) : words;
  };
  const row = ({ address, opened_here: opened, since, mode, parent, round_trip_us: trip, ...backlog }) => [link(address), opened ? 'here' : 'there', day(since),
    parent ? `${mode}, towards the root` : mode, trip === null ? '–' : `${(trip / 1000).toFixed(2)} ms`, waiting(backlog)];
  renew(byId('ends'), table(['neighbour', 'opened', 'since', 'messages', 'round trip', 'waiting'], all.map(row)));
});
const counters = new Snapshot('metrics', 2000, (text) => {
  const lines = text.split('\n').filter((line) => /^rumormill_(gossip|sync|store|messages|neighbours)/.test(line));
  byId('counters').replaceChildren(...lines.map((line) => line.split(' ')).map(([name, number]) =>
    el('div', {}, el('dt', {}, name.replace('rumormill_', '').replace('_total', '').replaceAll('_', ' ')), el('dd', {}, Number(number).toLocaleString('en')))));
});
export const links = {
  open() { ends.start(); counters.start(); },
  close() { ends.stop(); counters.stop(); },
  hear({ event }) { if (/^neighbour/.test(event)) ends.soon(); },
};
