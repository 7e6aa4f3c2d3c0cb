// The view Links: the neighbours of this peer, and its counters.

/** @import { Link } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { send } from './api.js';
import { el, patch } from './dom.js';
import { memberLink } from './network.js';
import { read } from './state.js';
import { count, dateAndTime, milliseconds } from './text.js';
import { table, whenKnown } from './widgets.js';

const SHOWN_METRICS = /^rumormill_(gossip|sync|store|messages|neighbours)/;

/** @param {Link} link */
function backlogOf({ congested, waiting_bytes, waiting_messages, waiting_writes }) {
  const amounts = [
    count(waiting_bytes, 'byte'),
    waiting_messages && count(waiting_messages, 'message'),
    waiting_writes && count(waiting_writes, 'write'),
  ];
  const words = amounts.filter(Boolean).join(', ');
  return congested ? el('b', { class: 'suspect' }, `▲ ${words}, reads slowly`) : words;
}

/** @param {Link} link */
function rowOf(link) {
  const cells = [
    memberLink(link.address),
    link.opened_here ? 'here' : 'there',
    dateAndTime(link.since),
    link.parent ? `${link.mode}, towards the root` : link.mode,
    link.round_trip_us === null ? undefined : milliseconds(link.round_trip_us),
    backlogOf(link),
  ];
  return { key: link.address, cells };
}

/** @param {AbortSignal} signal */
async function loadMetrics(signal) {
  const answer = await send('metrics', { signal });
  const text = await answer.text();
  return text.split('\n').filter((line) => SHOWN_METRICS.test(line));
}

/** @param {string} line Such as `rumormill_gossip_received_total 12`. */
function counterOf(line) {
  const [metric, value] = line.split(' ');
  const name = metric.replace('rumormill_', '').replace('_total', '').replaceAll('_', ' ');
  return el('div', {}, el('dt', {}, name), el('dd', {}, Number(value).toLocaleString('en')));
}

export function drawLinks() {
  /** @type {Reading<{ links: Link[] }>} */
  const neighbours = read('links');
  const head = ['neighbour', 'opened', 'since', 'messages', 'round trip', 'waiting'];
  const ends = whenKnown(neighbours, ({ links }) => table(head, links.map(rowOf)));
  patch('ends', ends);

  const metrics = read('metrics', { load: loadMetrics, pause: 2000 });
  const counters = whenKnown(metrics, (lines) => el('dl', {}, lines.map(counterOf)));
  patch('counters', counters);
}
