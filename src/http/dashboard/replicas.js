// How many of this replica's writes each other replica lacks.

import { ask, ownAddress, Refusal } from './api.js';
import { el } from './dom.js';
import { memberLink } from './network.js';
import { read } from './state.js';
import { ago } from './text.js';
import { note, table, whenKnown } from './widgets.js';

/** Most replicas that are questioned, and the milliseconds between two rounds. */
const MAX_ASKED = 50;
const PAUSE = 10_000;

/**
 * The number of writes of each writer that a replica has seen.
 * @typedef {Record<string, number>} Clock
 */

/** @typedef {{ address: string, clock?: Clock, error?: string }} Replica */

/**
 * @param {string} address
 * @param {AbortSignal} signal
 */
async function clockOf(address, signal) {
  /** @type {{ 'causal-metadata': Clock }} */
  const answer = await ask(`view/${encodeURIComponent(address)}`, { signal });
  return answer['causal-metadata'];
}

/** @param {AbortSignal} signal */
async function loadReplicas(signal) {
  /** @type {{ view: string[] }} */
  const { view } = await ask('view', { signal });
  const ours = await clockOf(ownAddress, signal);

  // A replica that hangs holds its request for seconds. Several of those at a time would take all
  // connections of the browser.
  /** @type {Replica[]} */
  const replicas = [];
  for (const address of view.slice(0, MAX_ASKED)) {
    try {
      replicas.push({ address, clock: await clockOf(address, signal) });
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      replicas.push({ address, error: error.message });
    }
  }
  return { ours, replicas, total: view.length };
}

/**
 * The seals in a clock, as one string. A seal, whose name ends in `!`, replaces the entries of
 * writers that have ended. So two clocks can be subtracted only if they have the same seals.
 * @param {Clock} clock
 */
function sealsOf(clock) {
  const seals = Object.keys(clock).filter((writer) => writer.endsWith('!'));
  return seals.sort().join();
}

/**
 * @param {Replica} replica
 * @param {Clock} ours
 */
function stateOf({ clock, error }, ours) {
  if (!clock) return el('b', { class: 'no' }, `✕ ${error}`);
  if (sealsOf(clock) !== sealsOf(ours)) return el('b', { class: 'suspect' }, '▲ differs');

  let lacking = 0;
  for (const [writer, writes] of Object.entries(ours)) {
    lacking += Math.max(0, writes - (clock[writer] ?? 0));
  }
  return lacking > 0 ? el('b', { class: 'suspect' }, `▲ missing ${lacking}`) : '✓ up to date';
}

export function replicaTable() {
  const reading = read('view', { load: loadReplicas, pause: PAUSE, showsOwnAge: true });

  return whenKnown(reading, ({ ours, replicas, total }) => {
    const rows = replicas.map((one) => ({
      key: one.address,
      cells: [memberLink(one.address), stateOf(one, ours)],
    }));
    const sample = total > replicas.length && `${replicas.length} of ${total} replicas. `;
    return [table(['replica', 'our writes'], rows), note(sample, `Checked ${ago(reading.at)}.`)];
  });
}
