// The state of the page: the node's last answers, each with its time.
//
// The whole page is drawn from this state and from the URL, again after each answer. No view keeps
// data of its own. A view calls `read('members')` while it draws, and gets the last answer to that
// path. The path is then a *source*: it is requested again and again, until a drawing no longer
// reads it. So a view has nothing to start or to stop.
//
// The page holds no stream. A browser opens only six connections to a node, for all its windows.

import { ask, Refusal } from './api.js';

/** Milliseconds between two requests of a source, unless it has a pause of its own. */
const PAUSE = 1000;
/** The pause is at least this many times as long as a request, so the page costs a node little. */
const PAUSE_PER_REQUEST = 20;
/** Milliseconds to which that rule may extend a pause. It bounds the age of `live` data. */
const LONGEST_PAUSE = 3000;
/** Milliseconds that an answer may take before the page shows the age of its data. */
const GRACE = 3000;
/** Milliseconds for which a drawing waits, so that answers that come together are drawn once. */
const DRAW_DELAY = 30;

/**
 * The last answer of a source. It has `data` or `error`, or neither before the first answer.
 * @template T
 * @typedef {object} Reading
 * @property {T} [data]
 * @property {Refusal} [error] The node's refusal.
 * @property {number} at The time of the answer, or else of the first request.
 */

/**
 * @template T
 * @typedef {object} Settings
 * @property {(signal: AbortSignal, previous?: T) => Promise<T>} [load] Replaces the plain request.
 * @property {number | ((data?: T) => number)} [pause] Milliseconds between two requests.
 * @property {boolean} [showsOwnAge] The view shows the age of this data, so the header does not.
 */

/** @template T */
class Source {
  /** @type {Reading<T>} */
  reading = { at: Date.now() };
  /** @type {Settings<T>} */
  settings = {};
  isRead = true;
  hasFailed = false;

  /** @type {AbortController | undefined} */
  #request;
  #requestedAt = 0;
  #endedAt = 0;
  /** Milliseconds that the last two requests took. One slow answer says little about the cost. */
  #durations = [0, 0];

  /** @param {string} path */
  constructor(path) {
    this.path = path;
  }

  get #pause() {
    const { pause = PAUSE } = this.settings;
    const wanted = typeof pause === 'number' ? pause : pause(this.reading.data);
    const affordable = Math.min(LONGEST_PAUSE, PAUSE_PER_REQUEST * Math.min(...this.#durations));
    return Math.max(wanted, affordable);
  }

  get isDue() {
    if (this.#request) return false;

    // The clock of the browser may have been set back.
    const waited = Math.abs(Date.now() - this.#endedAt);
    return this.#endedAt === 0 || waited >= this.#pause;
  }

  /** Whether a newer answer should be here by now. */
  get isStale() {
    return this.hasFailed || Date.now() > this.reading.at + this.#pause + GRACE;
  }

  get isUnanswered() {
    const isOverdue = this.#request !== undefined && Date.now() > this.#requestedAt + GRACE;
    return this.hasFailed || isOverdue;
  }

  cancel() {
    this.#request?.abort();
  }

  /** Requests the data, in place of any request that is under way. */
  async load() {
    this.cancel();
    const request = new AbortController();
    this.#request = request;
    this.#requestedAt = Date.now();

    const reading = await this.#answer(request.signal);
    if (request.signal.aborted) return;

    this.#request = undefined;
    this.#endedAt = Date.now();
    this.#durations = [this.#durations[1], this.#endedAt - this.#requestedAt];

    // Without an answer the last one stays, and ages.
    this.hasFailed = reading === undefined;
    this.reading = reading ?? this.reading;
    drawSoon();
  }

  /**
   * @param {AbortSignal} signal
   * @returns {Promise<Reading<T> | undefined>}
   */
  async #answer(signal) {
    const { load } = this.settings;
    try {
      const data = await (load ? load(signal, this.reading.data) : ask(this.path, { signal }));
      return { data, at: Date.now() };
    } catch (error) {
      return error instanceof Refusal ? { error, at: Date.now() } : undefined;
    }
  }
}

/**
 * The sources by path. Each has its own type, which its reader names.
 * @type {Map<string, Source<any>>}
 */
const sources = new Map();
let drawPage = () => {};
/** @type {number | undefined} */
let drawTimer;

/**
 * The last answer to a path. Call it only while the page is drawn.
 * @template T
 * @param {string} path
 * @param {Settings<T>} [settings]
 * @returns {Reading<T>}
 */
export function read(path, settings = {}) {
  const source = sources.get(path) ?? new Source(path);
  sources.set(path, source);
  source.settings = settings;
  source.isRead = true;
  return source.reading;
}

/**
 * Requests a path at once, because the user has changed its data. Returns after the answer.
 * @param {string} path
 */
export async function reload(path) {
  await sources.get(path)?.load();
}

/**
 * Whether the last request for a path has failed, or the present one takes too long.
 * @param {string} path
 */
export function isUnanswered(path) {
  return sources.get(path)?.isUnanswered ?? false;
}

/** The time of the oldest answer that should have been renewed by now, if there is one. */
export function staleSince() {
  const shown = [...sources.values()].filter(({ isRead }) => isRead);
  const stale = shown.filter((source) => source.isStale && !source.settings.showsOwnAge);
  return stale.length > 0 ? Math.min(...stale.map(({ reading }) => reading.at)) : undefined;
}

/** Draws the page, drops the sources that it has not read, and requests those that are due. */
export function draw() {
  clearTimeout(drawTimer);
  drawTimer = undefined;

  // A hidden page costs the node nothing. Its answers age meanwhile, which it shows on its return.
  if (document.hidden) return;

  for (const source of sources.values()) source.isRead = false;
  drawPage();

  for (const [path, source] of sources) {
    if (!source.isRead) {
      source.cancel();
      sources.delete(path);
    } else if (source.isDue) {
      source.load();
    }
  }
}

function drawSoon() {
  drawTimer ??= setTimeout(draw, DRAW_DELAY);
}

/**
 * Draws the page with this function from now on.
 * @param {() => void} drawing
 */
export function keepDrawing(drawing) {
  drawPage = drawing;

  // Ages grow and requests become due while no answer arrives.
  setInterval(draw, PAUSE / 2);
  document.addEventListener('visibilitychange', draw);
  addEventListener('hashchange', draw);
  draw();
}
