// The view Votes: the registries and decisions of the seeds.

/** @import { Decision, Registry, Seed, Seeds, Votes } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { decisionCards } from './decisions.js';
import { el, patch } from './dom.js';
import { quorumOf, readSeeds } from './network.js';
import { read } from './state.js';
import { count } from './text.js';
import { note, table, whenKnown } from './widgets.js';

/** Most decisions that are drawn. The card of a member has all of its own. */
const MAX_CARDS = 30;

/** @param {string | null | undefined} digits */
function shortHex(digits) {
  return digits ? el('code', { title: digits }, digits.slice(0, 12)) : undefined;
}

/**
 * @param {Seed} seed
 * @param {Registry | undefined} registry
 */
function rowOf({ address, reachable, number, identity }, registry) {
  const state = reachable ? el('b', {}, '✓ reachable') : el('b', { class: 'no' }, '✕ unreachable');
  const held = [registry?.records, shortHex(registry?.digest)];
  return { key: address, cells: [address, state, number ?? '–', ...held, shortHex(identity)] };
}

/**
 * The seeds of the list in force, with their registries.
 * @param {Seeds} list
 * @param {Registry[]} registries
 */
function seedTable({ number, seeds }, registries) {
  const registryOf = new Map(registries.map((registry) => [registry.address, registry]));
  const reached = seeds.filter(({ reachable }) => reachable);
  const digests = reached.flatMap(({ address }) => registryOf.get(address)?.digest ?? []);
  const agree = new Set(digests).size === 1;

  const summary = note(
    `List ${number || 'from CONFIG'} is active: ${count(seeds.length, 'seed')}, `,
    `quorum ${quorumOf(seeds.length)}. `,
    digests.length > 1 && (agree ? 'The compared registries match.' : 'Registries differ.'),
  );
  const head = ['seed', 'state', 'list', 'records', 'digest', 'identity'];
  const rows = seeds.map((seed) => rowOf(seed, registryOf.get(seed.address)));
  return [summary, table(head, rows)];
}

/** @param {Decision[]} decisions */
function cardsOf(decisions) {
  const cards = decisionCards(decisions);
  if (cards.length === 0) return note('None.');

  const rest = note('Select a member in Overlay to see earlier decisions.');
  return [cards.slice(0, MAX_CARDS), cards.length > MAX_CARDS && rest];
}

export function drawVotes() {
  /** @type {Reading<Votes>} */
  const votes = read('votes');
  const seeds = whenKnown(readSeeds(), (list) => seedTable(list, votes.data?.registries ?? []));
  const open = whenKnown(votes, (data) => cardsOf(data.open));
  const decided = whenKnown(votes, (data) => cardsOf(data.decisions));

  patch('seeds', seeds);
  patch('open', open);
  patch('decisions', decided);
}
