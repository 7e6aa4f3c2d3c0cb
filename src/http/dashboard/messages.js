// The view Messages: the messages that this peer has, one of them in full, and a form to publish.

/** @import { Message } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { Action } from './action.js';
import { ask, urlOf, withQuery } from './api.js';
import { choose, chosen } from './choice.js';
import { byId, el, patch } from './dom.js';
import { memberLink, nameOf } from './network.js';
import { spreadOf } from './spread.js';
import { read } from './state.js';
import { clock, dateAndTime, distinct, inOneDirection, shorten } from './text.js';
import {
  brief,
  choiceLink,
  drawDetails,
  longText,
  note,
  pager,
  pageStart,
  whenKnown,
} from './widgets.js';

/** Messages on a page. */
const PAGE = 25;
/** Code units of a payload that the list shows. */
const PREVIEW = 120;

const input = /** @type {HTMLTextAreaElement} */ (byId('payload'));
const publishing = new Action();

/**
 * Requests a part of the list, newest first.
 * @param {string} path
 * @param {number} cut The characters of each payload that are sent.
 * @param {AbortSignal} signal
 */
async function loadList(path, cut, signal) {
  /** @type {{ messages: Message[] }} */
  const { messages } = await ask(`${path}&cut=${cut}`, { signal });
  return messages.reverse();
}

/**
 * Requests a page of the list. Payloads are requested only if the page has a new message.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {Message[]} previous
 */
async function loadPage(path, signal, previous = []) {
  const payloads = new Map(previous.map(({ id, message }) => [id, message]));
  const messages = await loadList(path, 0, signal);

  // `shorten` needs a little more than it shows.
  if (messages.some(({ id }) => !payloads.has(id))) return loadList(path, PREVIEW + 2, signal);
  return messages.map((one) => ({ ...one, message: payloads.get(one.id) ?? '' }));
}

/**
 * The chosen page of the list. One more message shows that another page follows.
 * @returns {Reading<Message[]>}
 */
function readPage() {
  const path = withQuery('gossip', {
    last: PAGE + 1,
    before: pageStart('before'),
    contains: chosen('contains'),
    'ignore-case': 'true',
  });
  return read(path, { load: (signal, previous) => loadPage(path, signal, previous) });
}

/** @param {Message} message */
function topicOf({ topic }) {
  return brief('topic', topic && distinct(topic));
}

/** @param {Message} message */
function rowOf(message) {
  const { id, message: payload, origin, received } = message;
  const preview = payload.trim() ? inOneDirection(shorten(payload, PREVIEW)) : '(blank)';
  return el(
    'li',
    { 'data-key': id },
    el('time', {}, clock(received)),
    ' ',
    topicOf(message),
    choiceLink('message', id, preview),
    el('span', { class: 'quiet' }, ` from ${origin}`, nameOf(origin)),
  );
}

/** @param {Message[]} messages */
function listOf(messages) {
  const page = messages.slice(0, PAGE);
  return page.length > 0 ? el('ol', { class: 'rows' }, page.map(rowOf)) : note('No messages.');
}

/** @param {string} id */
function detailsOf(id) {
  const path = `gossip/${encodeURIComponent(id)}`;

  // A message never changes, so it is requested until it is here.
  /** @type {Reading<Message>} */
  const reading = read(path, { pause: (message) => (message ? Number.POSITIVE_INFINITY : 1000) });

  return whenKnown(reading, (message) => [
    el('h2', {}, topicOf(message), 'From ', memberLink(message.origin)),
    longText(message.message, urlOf(path)),
    note(`Received here ${dateAndTime(message.received)}.`),
    el('h3', {}, 'Spread'),
    spreadOf(path, message),
  ]);
}

async function publish() {
  /** @type {{ id: string }} */
  const { id } = await ask('gossip', { method: 'POST', body: { payload: input.value } });
  input.value = '';
  choose({ message: id, before: '' });
}

export function drawMessages() {
  input.readOnly = publishing.isBusy;
  patch('publish-error', publishing.errorOf('form'));

  const page = readPage();
  const last = page.data?.[PAGE] && page.data[PAGE - 1].id;
  patch('latest', pager('before', last), whenKnown(page, listOf));

  drawDetails(
    'message',
    'message',
    'Select a message to read it and see how it spread.',
    detailsOf,
  );
}

byId('publish').addEventListener('submit', (event) => {
  event.preventDefault();
  if (input.value !== '') publishing.run('form', publish);
});

// The field keeps the line breaks of a pasted text. Enter sends, and Shift+Enter adds a line.
input.addEventListener('keydown', (event) => {
  if (event.key !== 'Enter' || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  input.form?.requestSubmit();
});
