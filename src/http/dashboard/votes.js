// The registries and decisions of the seeds.

import { decision, once } from './overlay.js';
import { Snapshot, byId, count, el, renew, table } from './parts.js';

let list, held;

/** The seeds of the list in force with their registries. */
function seeds() {
  if (!list || !held) return;
  const { number, seeds: all } = list;
  const kept = new Map(held.map((registry) => [registry.address, registry]));
  const same = new Set(all.map(({ address, reachable }) => reachable && kept.get(address)?.digest).filter(Boolean)).size <= 1;
  byId('list').textContent = `List ${number || 'of CONFIG'} is in force: ${count(all.length, 'seed')}, of which ${Math.floor(all.length / 2) + 1} decide. ${same ? 'Those compared hold the same registry.' : 'Their registries differ at the moment.'}`;

  const row = ({ address, reachable, number: at, identity }) => [address,
    el('b', { class: reachable ? 'yes' : 'no' }, reachable ? '✓ reachable' : '✕ not reached'), at, kept.get(address)?.records,
    kept.has(address) ? el('code', { title: kept.get(address).digest }, kept.get(address).digest.slice(0, 12)) : undefined, identity && el('code', { title: identity }, identity.slice(0, 12))];
  byId('seeds').replaceChildren(table(['seed', 'state', 'list', 'records', 'digest of them', 'identity'], all.map(row)));
}
const lists = new Snapshot('seeds', 1000, (data) => { list = data; seeds(); });
const decisions = new Snapshot('votes', 1000, ({ registries, open, decisions: all }) => {
  held = registries;
  seeds();
  const some = (items) => items.length ? items.map(decision) : [el('p', { class: 'quiet' }, 'None.')];
  renew(byId('open'), some(open));
  renew(byId('decisions'), some(once(all).slice(0, 30)));
});

export const votes = {
  open() { lists.start(); decisions.start(); },
  close() { lists.stop(); decisions.stop(); },
  hear({ event }) {
    if (/committed|rejected|proposed/.test(event)) decisions.soon();
    if (/^seed/.test(event)) lists.soon();
  },
};
