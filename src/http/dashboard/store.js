// The view Store: the keys of this replica, the value of one of them, and the other replicas.

/** @import { Keys } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { withQuery } from './api.js';
import { chosen } from './choice.js';
import { el, patch } from './dom.js';
import { replicaTable } from './replicas.js';
import { read } from './state.js';
import { distinct } from './text.js';
import { versionsOf } from './versions.js';
import { choiceLink, drawDetails, note, pager, pageStart, whenKnown } from './widgets.js';

/** Keys on a page. */
const PAGE = 100;

/**
 * The chosen page of the list. One more key shows that another page follows.
 * @returns {Reading<Keys>}
 */
function readPage() {
  const path = withQuery('kvs', {
    conflicts: 'true',
    limit: PAGE + 1,
    prefix: chosen('prefix'),
    siblings: chosen('siblings') && 'true',
    after: pageStart('after'),
  });
  return read(path);
}

/** @param {Keys} list */
function listOf({ keys, conflicts }) {
  const page = keys.slice(0, PAGE);
  const rows = page.map((key) => {
    const mark = conflicts.includes(key) && el('span', { class: 'suspect' }, ' ▲ siblings');
    return el('li', { 'data-key': key }, choiceLink('key', key, distinct(key)), mark);
  });

  // A page is longer than the window, so both of its ends have the links.
  const last = keys.length > PAGE ? page.at(-1) : undefined;
  if (rows.length === 0) return [pager('after', last), note('No key.')];
  return [pager('after', last), el('ol', { class: 'rows' }, rows), pager('after', last)];
}

export function drawStore() {
  patch('keys', whenKnown(readPage(), listOf));
  patch('replicas', replicaTable());
  drawDetails('versions', 'key', 'Choose a key to see its value.', versionsOf);
}
