// The view Events: the node's log, with a filter.

/** @import { Entry } from './log.js' */

import { chosen } from './choice.js';
import { patch } from './dom.js';
import { logList, readLog, textOf } from './log.js';
import { ago, count } from './text.js';
import { note, whenKnown } from './widgets.js';

/** Most lines that are drawn. The filter searches all that are kept. */
const MAX_LINES = 300;
const LEVELS = ['DEBUG', 'INFO', 'WARN', 'ERROR'];

/** @param {Entry[]} entries */
function matching(entries) {
  const words = chosen('words').trim().toLowerCase();
  const least = LEVELS.indexOf(chosen('level'));

  return entries
    .filter(({ line }) => LEVELS.indexOf(line.level) >= least)
    .filter((entry) => textOf(entry).toLowerCase().includes(words));
}

export function drawEvents() {
  const isHeld = chosen('hold') !== '';
  const log = readLog(isHeld);

  const lines = whenKnown(log, ({ entries }) => {
    const found = matching(entries);
    const summary = note(
      `${found.length} of the last ${count(entries.length, 'line')}.`,
      found.length > MAX_LINES && ` The newest ${MAX_LINES} are shown.`,
      isHeld && ` Held as of ${ago(log.at)}.`,
    );
    return [summary, logList(found.slice(-MAX_LINES))];
  });
  patch('lines', lines);
}
