// The pieces that several views are made of.

/** @import { Children } from './dom.js' */
/** @import { Reading } from './state.js' */

import { chosen, chosenList, hrefWith } from './choice.js';
import { byId, el, patch } from './dom.js';
import { shorten } from './text.js';

/**
 * Most UTF-16 code units of long texts that are shown together. A browser needs seconds to lay out
 * half a megabyte that is not ASCII, and does nothing else meanwhile.
 */
export const LONG_TEXT = 10_000;

/** @param {...Children} children */
export function note(...children) {
  return el('p', { class: 'quiet' }, children);
}

/** @param {...Children} children */
export function problem(...children) {
  return el('p', { class: 'no' }, children);
}

/**
 * Draws the data of a source, or the reason why there is none.
 * @template T
 * @param {Reading<T>} reading
 * @param {(data: T) => Children} drawData
 * @returns {Children}
 */
export function whenKnown({ data, error }, drawData) {
  if (data !== undefined) return drawData(data);
  return error ? problem(error.message) : note('Loading…');
}

/**
 * @param {string[]} head
 * @param {{ key: string, cells: Children[] }[]} rows
 */
export function table(head, rows) {
  if (rows.length === 0) return note('None.');

  const titles = head.map((title) => el('th', { scope: 'col' }, title));
  const body = rows.map(({ key, cells }) => {
    const filled = cells.map((cell, column) =>
      el('td', { 'data-title': head[column] }, cell ?? '–'),
    );
    return el('tr', { 'data-key': key }, filled);
  });
  return el('table', {}, el('thead', {}, el('tr', {}, titles)), el('tbody', {}, body));
}

/**
 * A user's text on one line, cut to fit. The tooltip has all of it.
 * @param {string} kind
 * @param {string | undefined} text
 */
export function brief(kind, text) {
  return text && el('bdi', { class: `brief ${kind}`, title: text }, text);
}

/**
 * A user's text of any length. If it is cut, a link leads to the whole.
 * @param {string} text
 * @param {string | undefined} href The URL of the whole text.
 */
export function longText(text, href, limit = LONG_TEXT) {
  const whole = el('a', { href, target: '_blank' }, 'Open the full text');
  return [
    el('pre', { tabindex: 0 }, shorten(text, limit)),
    text.length > limit && note('Truncated. ', whole),
  ];
}

/**
 * A link that chooses one entry of a list.
 * @param {string} name The name of the choice.
 * @param {string} value
 * @param {Children} label
 */
export function choiceLink(name, value, label) {
  const isChosen = chosen(name) === value;
  return el(
    'a',
    { href: hrefWith({ [name]: value }), 'aria-current': isChosen && 'true' },
    el('bdi', {}, label),
  );
}

/**
 * Draws the details of a chosen entry. The style keeps them in the window, wherever the entry is.
 * @param {string} id
 * @param {string} name The name of the choice.
 * @param {string} hint Is shown while nothing is chosen.
 * @param {(value: string) => Children} drawChosen
 */
export function drawDetails(id, name, hint, drawChosen) {
  const value = chosen(name);
  const close = el('a', { class: 'close', href: hrefWith({ [name]: '' }) }, 'Close');

  // With the key, another choice gets a new element, which is scrolled to its top.
  const details = value && el('div', { 'data-key': value }, close, drawChosen(value));
  byId(id).classList.toggle('chosen', value !== '');
  patch(id, details || note(hint));
}

/**
 * The entry after which the chosen page of a list begins. The choice has the last entry of each
 * earlier page, which gives the way back.
 * @param {string} name The name of the choice.
 */
export function pageStart(name) {
  return chosenList(name).at(-1);
}

/**
 * The links to the pages before and after the chosen one. Draw them while a page loads, too. A link
 * without a target stays in its place, so that it keeps the focus and the other link does not move.
 * @param {string} name The name of the choice.
 * @param {string | undefined} last The last entry of this page, if further ones follow.
 */
export function pager(name, last) {
  const earlier = chosenList(name);
  const isInUse = document.activeElement?.closest('.pager');
  if (earlier.length === 0 && last === undefined && !isInUse) return undefined;

  /** @type {(label: string, starts: string[] | false) => Children} */
  const link = (label, starts) => {
    const href = starts && hrefWith({ [name]: starts });
    return el('a', { href, role: 'link', tabindex: 0, 'aria-disabled': !href && 'true' }, label);
  };

  return el(
    'p',
    { class: 'pager', 'data-key': 'pager' },
    link('Previous page', earlier.length > 0 && earlier.slice(0, -1)),
    el('span', { class: 'quiet' }, `Page ${earlier.length + 1}`),
    link('Next page', last !== undefined && [...earlier, last]),
  );
}
