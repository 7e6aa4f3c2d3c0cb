// The node's log, which the view Events and a member's card show.

/** @import { Log, LogLine } from './answers.d.ts' */

import { ask, withQuery } from './api.js';
import { el } from './dom.js';
import { read } from './state.js';
import { clock, inOneDirection } from './text.js';

/** Number of lines that the page keeps, which is as many as a node does. */
const KEPT = 1024;

/**
 * A line with the texts that are shown for it.
 * @typedef {object} Entry
 * @property {string} id
 * @property {LogLine} line
 * @property {string} time
 * @property {string} keys Such as ` peer=10.0.0.7:6000 votes=2/3`.
 */

/** @typedef {{ entries: Entry[], position: number }} KeptLog */

/**
 * @param {LogLine} line
 * @param {number} number
 * @returns {Entry}
 */
function entryOf(line, number) {
  const keys = inOneDirection(line.text.slice(line.event.length));
  return { id: `${line.time} ${number}`, line, time: clock(line.time), keys };
}

/**
 * Requests the lines that were logged since the last answer.
 * @param {AbortSignal} signal
 * @param {KeptLog} [previous]
 * @returns {Promise<KeptLog>}
 */
async function loadLog(signal, previous) {
  const path = withQuery('events', { watch: 'false', after: previous?.position });
  /** @type {Log} */
  const { lines, position, missed } = await ask(path, { signal });

  // After a gap the list begins anew, so it never hides one.
  const earlier = previous && !missed ? previous.entries : [];
  const later = lines.map((line, index) => entryOf(line, position - lines.length + index));
  return { entries: [...earlier, ...later].slice(-KEPT), position };
}

/** The last lines, oldest first. While the log is held, no new ones are requested. */
export function readLog(isHeld = false) {
  /** @param {KeptLog} [log] */
  const pause = (log) => (isHeld && log ? Number.POSITIVE_INFINITY : 1000);
  return read('events', { load: loadLog, pause, showsOwnAge: isHeld });
}

/**
 * A list of entries, newest first.
 * @param {Entry[]} entries
 */
export function logList(entries) {
  const rows = entries.map(({ id, line, time, keys }) => {
    const parts = [el('time', {}, time), ' ', el('b', {}, line.event), keys];
    return el('li', { 'data-key': id, class: line.level }, parts);
  });
  return el('ol', { class: 'rows log' }, rows.reverse());
}
