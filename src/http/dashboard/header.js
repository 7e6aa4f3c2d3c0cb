// The header above each view: the health of the network, and the age of what the page shows.

/** @import { Member, Ready, SlowMember } from './answers.d.ts' */
/** @import { Refusal } from './api.js' */
/** @import { Reading } from './state.js' */

import { isSeed, nodeTime } from './api.js';
import { byId, el, patch } from './dom.js';
import { goneAt, quorumOf, readMembers, readSeeds } from './network.js';
import { isUnanswered, read, staleSince } from './state.js';
import { ago, count } from './text.js';

/** Milliseconds for which a death counts as trouble. */
const RECENT_DEATH = 600_000;
const DISK_FULL = `the disk is full, so writes of values are rejected: delete keys, or free some \
space on the data volume`;

/** @param {Ready} ready */
function lacksQuorum({ seeds_reachable, of }) {
  return of > 0 && seeds_reachable < quorumOf(of);
}

/**
 * An entry of the list in the header.
 * @param {string} words
 * @param {'suspect' | 'dead' | false} [trouble] The status whose colour it gets.
 */
function fact(words, trouble = false) {
  return el('li', { class: trouble }, trouble ? `▲ ${words}` : words);
}

/** @param {Ready} ready */
function seedFact(ready) {
  const { seeds_reachable: reached, of } = ready;
  if (of === 0) return fact('no seeds');

  const words = `${reached} of ${count(of, 'seed')}, quorum ${quorumOf(of)}`;
  return fact(words, lacksQuorum(ready) ? 'dead' : reached < of && 'suspect');
}

/** @param {Member[]} members */
function memberFacts(members) {
  const { alive = [], suspect = [], dead = [] } = Object.groupBy(members, ({ status }) => status);
  const hasRecentDeath = dead.some((member) => nodeTime() - goneAt(member) < RECENT_DEATH);

  // A node knows only some of the suspicions in the network, so it cannot say that there is none.
  return [
    fact(`${alive.length} alive`),
    suspect.length > 0 && fact(`${suspect.length} suspected`, 'suspect'),
    fact(`${dead.length} dead`, hasRecentDeath && 'dead'),
  ];
}

/** @param {Ready} ready */
function readyFacts({ ready, disk_full }) {
  return [
    ready ? fact('ready') : fact('not ready', 'dead'),
    disk_full && fact('disk full', 'dead'),
  ];
}

/** @param {SlowMember} member */
function slowFact({ address, sync_ms, lag_ms, unsent_ms }) {
  /** @param {number} millis */
  const seconds = (millis) => `${(millis / 1000).toFixed(millis < 3000 ? 1 : 0)} s`;

  const troubles = [
    sync_ms && `has a slow disk, ${seconds(sync_ms)} per sync`,
    lag_ms && `is ${seconds(lag_ms)} behind`,
    unsent_ms && `has had unsent data for ${seconds(unsent_ms)}`,
  ];
  return fact(`${address} ${troubles.filter(Boolean).join(' and ')}`, 'suspect');
}

/**
 * Why the node has not reported its state.
 * @param {Refusal} refusal
 */
function refusalOf({ code, message }) {
  if (code === 'unauthorized') return 'token refused: reload the page, and enter the current token';
  const isInTransition = code === 'starting' || code === 'stopping';
  return isInTransition ? `not ready: ${message}` : `refused: ${message}`;
}

/**
 * The seeds that are missing, and how many more the quorum can lose.
 * @param {Ready} ready
 */
function degradationOf({ seeds_reachable: reached, of }) {
  const losses = reached - quorumOf(of) + 1;
  const margin = losses === 1 ? 'one more failure breaks' : `${losses} more failures break`;
  return `${count(of - reached, 'seed is', 'seeds are')} not responding; ${margin} the quorum`;
}

/**
 * The worst trouble of the node in words, if it has any.
 * @param {Reading<Ready>} reading
 */
function troubleOf({ data, error }) {
  if (isUnanswered('ready')) return 'no answer';
  if (!data) return error && refusalOf(error);

  const { ready, reason, seeds_reachable: reached, of } = data;
  if (!ready) return `not ready: ${reason}`;
  if (lacksQuorum(data)) return `no quorum: ${reason}`;
  if (data.disk_full) return DISK_FULL;
  if (reached < of) return `degraded: ${degradationOf(data)}`;
  return undefined;
}

/**
 * Explains a lost quorum: what has stopped, what still works, and what to do.
 * @param {Ready} ready
 */
function quorumNotice({ seeds_reachable: reached, of }) {
  const missing = readSeeds().data?.seeds.filter(({ reachable }) => !reachable) ?? [];
  const addresses = missing.map(({ address }) => address).join(', ');

  const stopped = `This ${isSeed ? 'seed' : 'peer'} reaches ${reached} of ${count(of, 'seed')}, \
and a decision needs ${quorumOf(of)}. Peers cannot join or be removed, and locks cannot be \
granted or renewed. A member that is listed as alive may have died.`;
  const remedy = `Start the missing seeds (${addresses}), or fix the network to them. If they \
are permanently lost, follow “When seeds are lost” in docs/operating.md.`;

  return [
    el('p', {}, el('b', {}, 'No decisions are possible. '), stopped),
    el('p', {}, el('b', {}, 'What still works: '), 'messages between members, and the store.'),
    el('p', {}, el('b', {}, 'What to do: '), remedy),
  ];
}

/**
 * Shows the node's state, and the age of the data if that is not current.
 * @param {Reading<Ready>} readiness
 */
function drawFeed(readiness) {
  const trouble = troubleOf(readiness);
  const since = staleSince();
  const age = since !== undefined && `shown as of ${ago(since)}`;
  const healthy = readiness.data ? 'live' : 'connecting';

  patch('feed', [trouble, age].filter(Boolean).join('; ') || healthy);
  byId('feed').classList.toggle('broken', Boolean(trouble || age));
  byId('feed').classList.toggle('stale', Boolean(age));
  byId('health').classList.toggle('stale', isUnanswered('ready'));
}

/** Draws the header. Call it after the view, because the age covers all that was read. */
export function drawHeader() {
  /** @type {Reading<Ready>} */
  const readiness = read('ready');
  /** @type {Reading<{ members: SlowMember[] }>} */
  const slow = read('slow-members', { pause: 2000 });
  const members = readMembers();
  const ready = readiness.data;

  patch(
    'health',
    ready && seedFact(ready),
    members.data && memberFacts(members.data.members),
    members.error && fact('members unknown', 'suspect'),
    ready && readyFacts(ready),
    slow.data?.members.map(slowFact),
  );
  patch('notice', ready && lacksQuorum(ready) && quorumNotice(ready));
  drawFeed(readiness);
}
