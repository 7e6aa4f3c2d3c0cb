// Requests the versions of one key.

/** @import { Version } from './answers.d.ts' */

import { send } from './api.js';

/** Without this, a browser turns `1.0` into `1` and rounds long integers. */
export const hasExactNumbers = 'rawJSON' in JSON;

/**
 * A version with the `text` of its value. Its `id` stays the same while other versions come and go.
 * `rank` is its index in the peer's answer: clients get the version of rank 0 as the value.
 * @typedef {Version & { id: string, rank: number, text: string }} Sibling
 */

/**
 * The versions of a key at one moment.
 * @typedef {object} Stored
 * @property {string} etag
 * @property {number} at The time of the answer, at which `expires_in` of each version was true.
 * @property {Sibling[]} versions In the order in which this page has first seen them.
 * @property {string} [replaced] The ETag of the siblings that the page showed before, if it did.
 */

/** @param {string} key */
export function pathOf(key) {
  return `kvs/${encodeURIComponent(key)}`;
}

/** @param {string} key */
export function versionsPathOf(key) {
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
 * @param {Version} version
 * @param {number} rank
 * @returns {Sibling}
 */
function siblingOf(version, rank) {
  const lamport = JSON.stringify(version.lamport);
  const text = JSON.stringify(version.value, null, 1);
  return { ...version, lamport, id: `${version.node_id} ${lamport}`, rank, text };
}

/**
 * Requests the versions of a key. A value may be large, so it is sent only if it has changed.
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @param {Stored} [previous]
 * @returns {Promise<Stored>}
 */
export async function loadVersions(key, signal, previous) {
  const headers = previous && { 'If-None-Match': previous.etag };
  const answer = await send(versionsPathOf(key), { signal, headers });
  const etag = answer.headers.get('ETag') ?? '';
  if (previous && (answer.status === 304 || etag === previous.etag)) return previous;

  /** @type {{ versions: Version[] }} */
  const { versions } = JSON.parse(await answer.text(), keepDigits);
  const siblings = versions.map(siblingOf);

  // A new sibling comes last, so that the others stay where the user has seen them.
  const known = previous?.versions ?? [];
  const places = new Map(known.map(({ id }, place) => [id, place]));
  /** @param {Sibling} sibling */
  const placeOf = ({ id }) => places.get(id) ?? known.length;

  return {
    etag,
    at: Date.now(),
    versions: siblings.toSorted((a, b) => placeOf(a) - placeOf(b)),
    replaced: known.length > 1 ? previous?.etag : undefined,
  };
}
