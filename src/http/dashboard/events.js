// The view Events: the node's log, with a filter.

/** @import { Entry } from './log.js' */

import { chosen } from './choice.js';
import { patch } from './dom.js';
import { logList, readLog } from './log.js';
import { ago, count, inOneDirection } from './text.js';
import { note, whenKnown } from './widgets.js';

/** Most lines that are drawn. The filter searches all that are kept. */
const MAX_LINES = 300;
const LEVELS = ['DEBUG', 'INFO', 'WARN', 'ERROR'];
/** The end of a line that the log file or the terminal has cut. */
const CUT = /\.\.\.\(\+\d+ more\)$/;

/**
 * A line or a filter in the form in which they are compared.
 * @param {string} text
 */
function comparable(text) {
  return inOneDirection(text).replaceAll('"', '').toLowerCase();
}

/**
 * Whether a line has these words, either as the page shows it or as the log file does.
 * @param {Entry} entry
 * @param {string} words
 */
function hasWords({ line, time }, words) {
  const shown = `${time} ${line.text}`;
  const logged = `${line.time} ${line.level} ${line.who} ${line.address} ${line.text}`;
  return comparable(shown).includes(words) || comparable(logged).includes(words);
}

/** @param {Entry[]} entries */
function matching(entries) {
  const words = comparable(chosen('words').trim().replace(CUT, ''));
  const least = LEVELS.indexOf(chosen('level'));

  return entries
    .filter(({ line }) => LEVELS.indexOf(line.level) >= least)
    .filter((entry) => words === '' || hasWords(entry, words));
}

export function drawEvents() {
  const isHeld = chosen('hold') !== '';
  const log = readLog(isHeld);

  const lines = whenKnown(log, ({ entries }) => {
    const found = matching(entries);
    const summary = note(
      `${found.length} of the last ${count(entries.length, 'line')}.`,
      found.length > MAX_LINES && ` The newest ${MAX_LINES} are shown.`,
      isHeld && ` Paused as of ${ago(log.at)}.`,
    );
    return [summary, logList(found.slice(-MAX_LINES))];
  });
  patch('lines', lines);
}
