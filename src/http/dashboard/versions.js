// The value of one key. If it has siblings, the user can choose the one to keep.

/** @import { Sibling, Stored } from './stored.js' */

import { urlOf } from './api.js';
import { el } from './dom.js';
import { keepButton, outcomeOf } from './keeping.js';
import { differenceOf, urlOfText } from './siblings.js';
import { read } from './state.js';
import { hasExactNumbers, loadVersions, pathOf, versionsPathOf } from './stored.js';
import { dateAndTime, distinct, duration } from './text.js';
import { LONG_TEXT, longText, note, whenKnown } from './widgets.js';

/** Seconds of each unit in a time to live, such as `1day 2h 30m`. Smaller units count as 0. */
const SECONDS = new Map(
  Object.entries({ year: 31_557_600, month: 2_630_016, day: 86_400, h: 3600, m: 60, s: 1 }),
);

/** @param {string} time Such as `1day 2h 30m`. */
function millisecondsOf(time) {
  let seconds = 0;
  for (const [, number, unit] of time.matchAll(/(\d+)(year|month|day|[a-z]+)/g)) {
    seconds += Number(number) * (SECONDS.get(unit) ?? 0);
  }
  return 1000 * seconds;
}

/**
 * @param {string} key
 * @param {Stored} stored
 * @param {Sibling} version
 */
function boxOf(key, stored, version) {
  const { id, text, ts, node_id, lamport, ttl, expires_in } = version;
  const hasSiblings = stored.versions.length > 1;
  const href = hasSiblings ? urlOfText(version) : urlOf(pathOf(key));
  const left = expires_in && duration(stored.at + millisecondsOf(expires_in) - Date.now());

  return el(
    'div',
    { class: 'version', 'data-key': id },
    longText(text, href, Math.floor(LONG_TEXT / stored.versions.length)),
    differenceOf(version, stored.versions),
    note(`written ${dateAndTime(Number(ts) * 1000)} at ${node_id}, Lamport time ${lamport}`),
    left && el('p', {}, `${left} left (ttl ${ttl})`),
    hasSiblings && keepButton(key, stored, version),
    hasSiblings && version.rank === 0 && note('Clients get this one.'),
  );
}

/** @param {string} key */
export function versionsOf(key) {
  /** @type {(signal: AbortSignal, previous?: Stored) => Promise<Stored>} */
  const load = (signal, previous) => loadVersions(key, signal, previous);
  const reading = read(versionsPathOf(key), { load });

  const versions = whenKnown(reading, (stored) => {
    const boxes = stored.versions.map((version) => boxOf(key, stored, version));
    const conflict = `▲ ${boxes.length} values were written concurrently. They remain until you \
keep one.`;

    return [
      boxes.length > 1 && el('p', { class: 'suspect' }, conflict),
      !hasExactNumbers &&
        note('This old browser may round numbers, so it cannot keep a sibling with digits.'),
      el('div', { class: 'siblings' }, boxes),
    ];
  });
  return [el('h2', {}, distinct(key)), outcomeOf(key, reading.data), versions];
}
