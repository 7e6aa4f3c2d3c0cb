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

  return rows.length > 0 ? el('ol', { class: 'rows' }, rows) : note('No keys.');
}

export function drawStore() {
  // A page is longer than the window, so both of its ends have the links.
  const page = readPage();
  const last = page.data?.keys[PAGE] && page.data.keys[PAGE - 1];
  patch('keys', pager('after', last), whenKnown(page, listOf), pager('after', last));

  patch('replicas', replicaTable());
  drawDetails('versions', 'key', 'Select a key to see its value.', versionsOf);
}
