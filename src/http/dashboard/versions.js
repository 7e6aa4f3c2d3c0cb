// The value of one key. If it has siblings, the user can choose the one to keep.

/** @import { Version } from './answers.d.ts' */

import { Action } from './action.js';
import { Refusal, send } from './api.js';
import { el } from './dom.js';
import { read, reload } from './state.js';
import { dateAndTime, distinct, duration } from './text.js';
import { LONG_TEXT, longText, note, whenKnown } from './widgets.js';

/** Seconds of each unit in a time to live, such as `1day 2h 30m`. Smaller units count as 0. */
const SECONDS = new Map(
  Object.entries({ year: 31_557_600, month: 2_630_016, day: 86_400, h: 3600, m: 60, s: 1 }),
);

/** Without this, a browser turns `1.0` into `1` and rounds long integers. */
const hasExactNumbers = 'rawJSON' in JSON;

const keeping = new Action();

/**
 * The versions of a key at one moment.
 * @typedef {object} Stored
 * @property {string} etag
 * @property {number} at The time at which `expires_in` of each version was true.
 * @property {(Version & { text: string })[]} versions
 */

/** @param {string} key */
function pathOf(key) {
  return `kvs/${encodeURIComponent(key)}`;
}

/** @param {string} key */
function versionsPathOf(key) {
  return `${pathOf(key)}?versions=true`;
}

/**
 * A reviver for `JSON.parse`, with which each number of a value keeps the text that it has.
 * @param {string} _name
 * @param {unknown} value
 * @param {{ source: string }} [context]
 */
function keepDigits(_name, value, context) {
  const isChanged = typeof value === 'number' && context && String(value) !== context.source;
  return isChanged && hasExactNumbers ? JSON.rawJSON(context.source) : value;
}

/**
 * Requests the versions of a key. A value may be large, so it is sent only if it has changed.
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @param {Stored} [previous]
 * @returns {Promise<Stored>}
 */
async function loadVersions(key, signal, previous) {
  const headers = previous && { 'If-None-Match': previous.etag };
  const answer = await send(versionsPathOf(key), { signal, headers });
  if (previous && answer.status === 304) return previous;

  /** @type {{ versions: Version[] }} */
  const { versions } = JSON.parse(await answer.text(), keepDigits);
  return {
    etag: answer.headers.get('ETag') ?? '',
    at: Date.now(),
    versions: versions.map((version) => ({
      ...version,
      text: JSON.stringify(version.value, null, 1),
      lamport: JSON.stringify(version.lamport),
    })),
  };
}

/**
 * Replaces the versions that the user has seen by one of them.
 * @param {string} key
 * @param {Stored} seen
 * @param {number} index
 */
async function keep(key, seen, index) {
  // The value keeps the time that it has left, which only the peer knows exactly.
  const present = await loadVersions(key);
  if (present.etag !== seen.etag) {
    throw new Refusal('The key has changed meanwhile, so nothing was written. Choose again.');
  }

  const { value, expires_in: ttl } = present.versions[index];
  const headers = { 'If-Match': seen.etag };
  await send(pathOf(key), { method: 'PUT', headers, body: { value, ttl } });
  await reload(versionsPathOf(key));
}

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
 * @param {number} index
 */
function keepButton(key, stored, index) {
  const { text, node_id, lamport } = stored.versions[index];
  if (!hasExactNumbers && /\d/.test(text)) return undefined;

  const subject = JSON.stringify([key, node_id, lamport]);
  const attributes = { type: 'button', 'aria-disabled': keeping.isBusy && 'true' };
  const button = el('button', attributes, 'Keep this one');
  button.onclick = () => keeping.run(subject, () => keep(key, stored, index));
  return el('div', {}, keeping.errorOf(subject), button);
}

/**
 * @param {string} key
 * @param {Stored} stored
 * @param {number} index
 */
function boxOf(key, stored, index) {
  const { text, ts, node_id, lamport, ttl, expires_in } = stored.versions[index];
  const siblings = stored.versions.length;
  const left = expires_in && duration(stored.at + millisecondsOf(expires_in) - Date.now());

  return el(
    'div',
    { class: 'version', 'data-key': `${node_id} ${lamport}` },
    longText(text, pathOf(key), Math.floor(LONG_TEXT / siblings)),
    note(`written ${dateAndTime(Number(ts) * 1000)} at ${node_id}, Lamport time ${lamport}`),
    left && el('p', {}, `${left} left, of the ttl ${ttl}`),
    siblings > 1 && keepButton(key, stored, index),
  );
}

/** @param {string} key */
export function versionsOf(key) {
  /** @type {(signal: AbortSignal, previous?: Stored) => Promise<Stored>} */
  const load = (signal, previous) => loadVersions(key, signal, previous);

  const versions = whenKnown(read(versionsPathOf(key), { load }), (stored) => {
    const boxes = stored.versions.map((_, index) => boxOf(key, stored, index));
    const conflict = `▲ ${boxes.length} values were written at the same time. Clients get the \
first one as the value, until one is kept.`;

    return [
      boxes.length > 1 && el('p', { class: 'suspect' }, conflict),
      !hasExactNumbers &&
        note('This old browser may show numbers rounded, and keeps no sibling with digits.'),
      el('div', { class: 'siblings' }, boxes),
    ];
  });
  return [el('h2', {}, distinct(key)), versions];
}
