// The view Locks: the holder of each lock, and the peers that wait for it.

/** @import { Claim } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { nodeTime } from './api.js';
import { el, patch } from './dom.js';
import { memberLink, readSeeds } from './network.js';
import { read } from './state.js';
import { dateAndTime, distinct, duration } from './text.js';
import { note, problem, table, whenKnown } from './widgets.js';

/** @param {Claim} claim */
function lineOf({ waiters, waiting = 0 }) {
  if (!waiters) return 'unknown';
  if (waiters.length === 0) return 'nobody';

  const places = waiters.map((address) => el('li', {}, memberLink(address)));
  const unlisted = waiting - waiters.length;
  return [el('ol', {}, places), unlisted > 0 && `and ${unlisted} more`];
}

/** @param {Claim} claim */
function rowOf(claim) {
  const { name, holder, token } = claim;

  // A fencing token is the time of its grant in milliseconds, by the holder's clock.
  const times = [duration(nodeTime() - token), dateAndTime(token)];
  return { key: name, cells: [distinct(name), memberLink(holder), lineOf(claim), ...times, token] };
}

export function drawLocks() {
  if (readSeeds().data?.seeds.length === 0) {
    patch('claims', note('This network has no seeds, so it has no locks. Only seeds grant them.'));
    return;
  }

  /** @type {Reading<{ claims: Claim[] }>} */
  const locks = read('claims', { pause: 2000 });
  const head = ['lock', 'holder', 'waiting', 'held for', 'since', 'token'];

  const held = whenKnown(locks, ({ claims }) => table(head, claims.map(rowOf)));
  patch('claims', locks.error ? problem(`Unknown: ${locks.error.message}`) : held);
}
