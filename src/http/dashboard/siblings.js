// Tells long siblings apart, of which the page shows only the beginnings.

/** @import { Sibling } from './stored.js' */

import { el } from './dom.js';
import { shorten } from './text.js';
import { note } from './widgets.js';

/** Code units of a common beginning from which a difference is hard to find, and is pointed out. */
const LONG_START = 60;
/** Code units that are shown before a difference, and after it. */
const BEFORE = 20;
const AFTER = 100;

/** @type {WeakMap<Sibling[], Map<string, number>>} */
const commonStarts = new WeakMap();
/** @type {WeakMap<Sibling, string>} */
const urls = new WeakMap();
const unusedUrls = new FinalizationRegistry(URL.revokeObjectURL);

/**
 * @param {string} one
 * @param {string} other
 */
function commonLength(one, other = '') {
  let length = 0;
  while (length < one.length && one[length] === other[length]) length += 1;
  return length;
}

/**
 * For each text, the length of the longest beginning that it shares with a different one.
 * @param {Sibling[]} siblings
 */
function commonStartsOf(siblings) {
  // In sorted order, the text with the longest common beginning is a neighbour.
  const texts = [...new Set(siblings.map(({ text }) => text))].sort();
  const lengths = new Map();
  for (const [index, text] of texts.entries()) {
    const withPrevious = commonLength(text, texts[index - 1]);
    lengths.set(text, Math.max(withPrevious, commonLength(text, texts[index + 1])));
  }
  return lengths;
}

/**
 * The part in which a sibling first differs from the most similar other one, if that is far in.
 * @param {Sibling} sibling
 * @param {Sibling[]} all
 */
export function differenceOf({ text }, all) {
  if (!commonStarts.has(all)) commonStarts.set(all, commonStartsOf(all));
  const start = commonStarts.get(all)?.get(text) ?? 0;
  if (start < LONG_START) return undefined;

  // The part must not begin with the second half of a character.
  const rest = text.slice(start - BEFORE).replace(/^\p{Surrogate}/u, '');
  const part = `…${shorten(rest, BEFORE + AFTER)}`;
  return [note('First difference:'), el('pre', { class: 'difference', tabindex: 0 }, part)];
}

/**
 * A URL with the whole text of one sibling. The API has only one for all siblings of a key.
 * @param {Sibling} sibling
 */
export function urlOfText(sibling) {
  if (!urls.has(sibling)) {
    const url = URL.createObjectURL(new Blob([sibling.text], { type: 'text/plain;charset=utf-8' }));
    urls.set(sibling, url);
    unusedUrls.register(sibling, url);
  }
  return urls.get(sibling);
}
