// The button "Keep this one", which replaces the siblings of a key by one of them.

/** @import { Sibling, Stored } from './stored.js' */

import { Action } from './action.js';
import { ask, Refusal } from './api.js';
import { chosen } from './choice.js';
import { el } from './dom.js';
import { reload } from './state.js';
import { hasExactNumbers, loadVersions, pathOf, versionsPathOf } from './stored.js';

/**
 * Milliseconds after a change of the siblings on the screen for which a click is refused. The user
 * has aimed it before the change, and has not seen the new value that it would delete.
 */
const REACTION = 2000;
const CHANGED = 'The key has just changed, so nothing was written.';
/** The codes of the errors if another client has deleted the key, or was faster with its write. */
const CHANGE_CODES = new Set(['key_not_found', 'condition_failed']);

const keeping = new Action();
/** The id of the version that was clicked last. */
let clicked = '';
/**
 * This page's last write, with the ETag of the siblings that it has replaced.
 * @type {{ replaced: string, hasOneCopy: boolean } | undefined}
 */
let kept;

/**
 * Replaces the versions that the user has seen by one of them.
 * @param {string} key
 * @param {Stored} seen
 * @param {number} rank
 */
async function write(key, seen, rank) {
  // The value keeps the time that it has left, which only the peer knows exactly.
  const current = await loadVersions(key);
  if (current.etag !== seen.etag) throw new Refusal(CHANGED);

  const version = current.versions[rank];
  const headers = { 'If-Match': seen.etag };
  const body = { value: version.value, ttl: version.expires_in };
  /** @type {{ copies?: number }} */
  const { copies } = await ask(pathOf(key), { method: 'PUT', headers, body });
  kept = { replaced: seen.etag, hasOneCopy: copies === 1 };
}

/**
 * @param {string} key
 * @param {Stored} seen
 * @param {number} rank
 */
async function keep(key, seen, rank) {
  const hasJustChanged = seen.replaced && Math.abs(Date.now() - seen.at) < REACTION;
  if (hasJustChanged) throw new Refusal(`${CHANGED} Choose again.`);

  try {
    await write(key, seen, rank);
  } catch (error) {
    const hasChanged = error instanceof Refusal && CHANGE_CODES.has(error.code ?? '');
    throw hasChanged ? new Refusal(CHANGED) : error;
  }
  await reload(versionsPathOf(key));
}

/**
 * @param {string} key
 * @param {Stored} stored
 * @param {Sibling} sibling
 */
export function keepButton(key, stored, { id, rank, text }) {
  if (!hasExactNumbers && /\d/.test(text)) return undefined;

  const label = keeping.isBusy && clicked === id ? 'Waiting for the write…' : 'Keep this one';
  const button = el('button', { type: 'button', 'aria-disabled': keeping.isBusy && 'true' }, label);
  button.onclick = ({ detail }) => {
    // The second click of a double click may hit a button that has moved.
    if (keeping.isBusy || detail === 2) return;
    clicked = id;
    keeping.run(key, () => keep(key, stored, rank));
  };
  return button;
}

/**
 * What has become of the siblings that the page showed, if the user has to know it.
 * @param {Stored} stored
 */
function noticeOf({ replaced, versions }) {
  if (!replaced) return undefined;
  if (replaced === kept?.replaced) {
    return kept.hasOneCopy && '▲ Kept with one copy: no other peer acknowledged the write.';
  }

  // The buttons may have vanished under a click, which the page then never gets.
  return (
    versions.length === 1 && '▲ The siblings were replaced elsewhere. Nothing was written here.'
  );
}

/**
 * The outcome of the last click. An error stays until the user clicks again or leaves the key.
 * @param {string} key
 * @param {Stored | undefined} stored
 */
export function outcomeOf(key, stored) {
  // The page may see its own write before the answer, which waits for a second copy.
  const isWaiting = keeping.isBusy && stored?.replaced && stored.versions.length === 1;
  const notice = isWaiting ? 'Waiting for the write…' : stored && noticeOf(stored);
  const status = notice && el('p', { class: 'suspect', role: 'status' }, notice);

  return el('div', { class: 'outcome', 'data-key': 'outcome' }, keeping.errorOf(key) ?? status);
}

addEventListener('hashchange', () => keeping.moveTo(chosen('key')));
