// The spread of one message: when each member received it.

/** @import { Arrival, Message, Spread } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { nodeTime } from './api.js';
import { spreadChart } from './charts.js';
import { el } from './dom.js';
import { memberLink } from './network.js';
import { read } from './state.js';
import { ago, clock, count, milliseconds } from './text.js';
import { note, problem, table, whenKnown } from './widgets.js';

/** Milliseconds for which a message may still be on its way, and is followed closely. */
const SPREADING = 30_000;
/** Milliseconds between later requests. Each one makes the peer question all members. */
const SLOW_PAUSE = 60_000;

/** @param {number[]} delays In microseconds, in rising order. */
function quantilesOf(delays) {
  /** @param {number} share */
  const within = (share) => milliseconds(delays[Math.ceil(share * delays.length) - 1]);
  return `half within ${within(0.5)}, 99 % within ${within(0.99)}, all within ${within(1)}`;
}

/** @param {Arrival} arrival */
function rowOf({ address, after_us, fetched, received }) {
  const when = fetched ? `fetched at ${clock(received)}` : `after ${milliseconds(after_us)}`;
  return { key: address, cells: [memberLink(address), when] };
}

/**
 * @param {Spread} spread
 * @param {string} origin
 */
function reportOf({ members, arrivals, origin_missing, missing, silent }, origin) {
  const asked = arrivals.length + missing.length + silent.length;
  const sample = asked < members ? ` that were asked (of ${members})` : '';

  // A member that started later has fetched the message. That time says nothing about the spread.
  const delays = arrivals.filter(({ fetched }) => !fetched).map(({ after_us }) => after_us);
  const fetchers = arrivals.length - delays.length;
  const sentences = [
    `${arrivals.length} of ${count(asked, 'member')}${sample} have it.`,
    delays.length > 0 && ` It spread to ${delays.length}: ${quantilesOf(delays)}.`,
    fetchers > 0 &&
      ` ${count(fetchers, 'member')} started or restarted later, and fetched it then.`,
  ];

  const times = delays.map((delay) => delay / 1000);
  const reasons = silent.map(({ address, reason }) => `${address} (${reason})`);
  const warning = `▲ The origin ${origin} is missing from these times. They start at the first \
receiver, not at publication.`;
  return [
    origin_missing && delays.length > 0 && el('p', { class: 'suspect' }, warning),
    el('p', {}, sentences),
    times.length > 0 && spreadChart(times, asked - fetchers),
    silent.length > 0 && problem(`No answer: ${reasons.join(', ')}`),
    missing.length > 0 && problem(`Missing on: ${missing.join(', ')}`),
    table(['member', 'received'], arrivals.map(rowOf)),
  ];
}

/**
 * @param {string} path The path of the message.
 * @param {Message} message
 */
export function spreadOf(path, { origin, received }) {
  /** @param {Spread} [spread] */
  const pause = (spread) => {
    const isNew = nodeTime() - Date.parse(received) < SPREADING;
    return !spread || (isNew && spread.missing.length > 0) ? 1000 : SLOW_PAUSE;
  };

  /** @type {Reading<Spread>} */
  const reading = read(`${path}/spread`, { pause, showsOwnAge: true });
  return whenKnown(reading, (spread) => [
    reportOf(spread, origin),
    note(`Checked ${ago(reading.at)}.`),
  ]);
}
