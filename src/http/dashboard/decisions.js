// The decisions of the seeds, each with its votes.

/** @import { Decision } from './answers.d.ts' */

import { el } from './dom.js';
import { memberLink, readSeeds } from './network.js';
import { clock } from './text.js';
import { note } from './widgets.js';

/** @param {Decision} decision */
function outcomeOf({ committed, reason }) {
  if (committed === undefined) return 'open';
  if (committed) return 'committed';

  // The log says `rejected` for this too, although no seed need have refused.
  return reason?.includes('no quorum:') ? 'undecided' : 'rejected';
}

/**
 * A line for each seed, also for those without a vote.
 * @param {Decision} decision
 */
function voteLines({ votes, committed }) {
  const cast = votes.map(({ seed, accept, reason }) => {
    const verdict = el('b', { class: accept ? 'yes' : 'no' }, accept ? '✓ accepts' : '✕ refuses');
    return el('li', {}, `${seed} `, verdict, `: ${reason}`);
  });

  const seeds = readSeeds().data?.seeds ?? [];
  const others = seeds.filter(({ address }) => !votes.some(({ seed }) => seed === address));
  const why = committed ? 'was not needed for the quorum' : 'has not voted';
  return [cast, others.map(({ address }) => el('li', { class: 'quiet' }, `${address} ${why}`))];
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
    reporters.length > 0 && ` after the reports of ${reporters.join(', ')}`,
    '.',
    !committed && attempts > 1 && ` The seed remembers ${attempts} such attempts.`,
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
  return [...groups.values()].map((same) => cardOf(same[0], same.length));
}
