// The decisions of the seeds, each with its votes.

/** @import { Decision } from './answers.d.ts' */

import { el } from './dom.js';
import { memberLink, readSeeds } from './network.js';
import { clock } from './text.js';
import { note } from './widgets.js';

/** @param {Decision} decision */
function outcomeOf({ committed, undecided }) {
  if (committed === undefined) return 'open';
  if (committed) return 'committed';

  // The log says `rejected` for this too, although no seed need have refused.
  return undecided ? 'undecided' : 'rejected';
}

/**
 * Why a decision has no vote of a seed, as far as that is known.
 * @param {Decision} decision
 * @param {string} seed
 */
function absenceOf({ committed, unreachable }, seed) {
  if (unreachable?.includes(seed)) return 'was unreachable and did not vote';
  return committed ? 'had not voted when the quorum was reached' : 'has not voted';
}

/**
 * A line for each seed, also for those without a vote.
 * @param {Decision} decision
 */
function voteLines(decision) {
  const { votes } = decision;
  const cast = votes.map(({ seed, accept, reason }) => {
    const verdict = el('b', { class: accept ? 'yes' : 'no' }, accept ? '✓ accepts' : '✕ refuses');
    return el('li', {}, `${seed} `, verdict, `: ${reason}`);
  });

  const seeds = readSeeds().data?.seeds ?? [];
  const others = seeds.filter(({ address }) => !votes.some(({ seed }) => seed === address));
  const absent = others.map(({ address }) =>
    el('li', { class: 'quiet' }, `${address} ${absenceOf(decision, address)}`),
  );
  return [cast, absent];
}

/**
 * Decisions are the same if they differ only in their proposer and time.
 * @param {Decision} decision
 */
function identityOf(decision) {
  return [decision.change, decision.peer, decision.incarnation, outcomeOf(decision)].join();
}

/**
 * @param {Decision} decision
 * @param {number} attempts
 */
function cardOf(decision, attempts) {
  const { change, committed, peer, proposer, reason, reporters, time } = decision;
  const title = [
    `${change} ${outcomeOf(decision)} `,
    peer && memberLink(peer),
    time && el('span', { class: 'quiet' }, ` ${clock(time)}`),
  ];
  const origin = [
    `Proposed by ${proposer}`,
    reporters.length > 0 && ` after reports from ${reporters.join(', ')}`,
    '.',
    !committed && attempts > 1 && ` The seed has recorded ${attempts} attempts.`,
  ];

  return el(
    'article',
    { 'data-key': identityOf(decision) },
    el('h3', {}, title),
    reason && el('p', { class: 'no' }, reason),
    note(origin),
    el('ul', {}, voteLines(decision)),
  );
}

/**
 * A card for each decision. Several seeds may propose one change, and a seed repeats a proposal
 * that lacks votes. Those get one card, which shows the newest.
 * @param {Decision[]} decisions Newest first.
 */
export function decisionCards(decisions) {
  const groups = Map.groupBy(decisions, identityOf);
  return [...groups.values()].map((same) => {
    const [newest] = same;
    const attempts = same.filter(({ proposer }) => proposer === newest.proposer);
    return cardOf(newest, attempts.length);
  });
}
