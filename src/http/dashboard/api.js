// Requests to the node that serves this page.

const { role, address } = document.documentElement.dataset;

/** The address of the node that serves this page. */
export const ownAddress = address ?? '';
export const isSeed = role === 'seed';

/** Milliseconds after which a request has failed. A node holds one for at most half of that. */
const TIMEOUT = 20_000;

/** An error that the node has answered with. Any other error means that it has not answered. */
export class Refusal extends Error {
  /**
   * @param {string} message
   * @param {string} [code] The cause. Decide by this, and never by the message.
   */
  constructor(message, code) {
    super(message);
    this.code = code;
  }
}

/** Milliseconds by which the node's clock is ahead of the browser's. */
let clockShift = 0;

/** The time by the node's clock. Use it for the age of each time that the node has reported. */
export function nodeTime() {
  return Date.now() + clockShift;
}

/**
 * Moves `nodeTime` into the range that the `Date` of an answer allows, which has whole seconds.
 * @param {Response} answer
 * @param {number} sentAt The time of its request by the browser's clock.
 */
function followClock(answer, sentAt) {
  const date = Date.parse(answer.headers.get('Date') ?? '');
  if (Number.isNaN(date)) return;

  const least = date - Date.now();
  const most = date + 1000 - sentAt;
  clockShift = Math.min(Math.max(clockShift, least), most);
}

/**
 * The URL of a path of the API. It is relative to this file, because the routes may be nested.
 * @param {string} path
 */
export function urlOf(path) {
  return new URL(`../${path}`, import.meta.url).href;
}

/**
 * A path with those of the parameters that have a value.
 * @param {string} path
 * @param {Record<string, string | number | undefined>} parameters
 */
export function withQuery(path, parameters) {
  const given = Object.entries(parameters).filter(([, value]) => (value ?? '') !== '');
  const pairs = given.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`);
  return `${path}?${pairs.join('&')}`;
}

/**
 * @typedef {object} Options
 * @property {string} [method]
 * @property {unknown} [body] Is sent as JSON.
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 */

/**
 * Sends a request. Throws a `Refusal` if the node answers with an error.
 * @param {string} path
 * @param {Options} options
 */
export async function send(path, { method, body, headers, signal }) {
  const timeout = AbortSignal.timeout(TIMEOUT);
  const sentAt = Date.now();
  const answer = await fetch(urlOf(path), {
    method,
    body: JSON.stringify(body),
    // With this `Accept`, `kvs/export` is the key of that name, and never the backup.
    headers: { Accept: 'application/json', 'Content-Type': 'application/json', ...headers },
    // A browser's cache would make the windows wait for each other's requests.
    cache: 'no-store',
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
  });
  followClock(answer, sentAt);
  if (answer.status < 400) return answer;

  const copy = answer.clone();
  const fields = await copy.json().catch(() => undefined);
  if (fields?.error) throw new Refusal(fields.error, fields.code);

  // The 503 of `ready` has no `error`, because it is a state. Any other such answer is a proxy's.
  if (fields?.ready !== false) throw new Error(`${answer.status} ${answer.statusText}`);
  return answer;
}

/**
 * Sends a request, and returns the JSON of its answer.
 * @template T
 * @param {string} path
 * @param {Options} options
 * @returns {Promise<T>}
 */
export async function ask(path, options) {
  const answer = await send(path, options);
  return answer.json();
}
