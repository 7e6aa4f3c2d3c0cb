// The card of one member: its status, and what became of it.

/** @import { History, Member } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { isSeed } from './api.js';
import { decisionCards } from './decisions.js';
import { el } from './dom.js';
import { logList, readLog } from './log.js';
import { findMember, isPresent, nameOf, readMembers, tagsOf } from './network.js';
import { read } from './state.js';
import { clock, count, dateAndTime } from './text.js';
import { note, whenKnown } from './widgets.js';

/** Most lines of the log on a card. */
const MAX_LINES = 12;

/** @param {Member} member */
function statusOf(member) {
  const { status, incarnation, joined, gone } = member;
  const since = joined ? `joined ${dateAndTime(joined)}` : `gone ${dateAndTime(gone)}`;
  const tags = tagsOf(member);

  return [
    el('p', {}, el('b', { class: status }, status), ` · incarnation ${incarnation} · ${since}`),
    tags && el('p', {}, tags),
  ];
}

/**
 * The members that have suspected this one, and have reported that to the seed.
 * @param {Member} member
 * @param {History} history
 */
function reportsOf(member, { reports, more_reports, reports_needed }) {
  if (reports.length === 0) return undefined;

  const lines = reports.map(({ reporter, time, refuted }) => {
    const when = el('time', { class: 'quiet' }, clock(time));
    return el('li', {}, `${reporter} `, when, refuted && ', but it has responded since');
  });
  const rule = `A vote needs reports from ${count(reports_needed, 'member')} within a minute.`;
  return [
    el('h3', {}, `Suspected and reported by ${count(reports.length, 'member')}`),
    el('ul', { id: 'reports' }, lines, more_reports && el('li', {}, 'and others')),
    isPresent(member) && note(rule),
  ];
}

/**
 * What a seed remembers about a member.
 * @param {Member} member
 */
function historyOf(member) {
  /** @type {Reading<History>} */
  const reading = read(`members/${encodeURIComponent(member.address)}`);

  return whenKnown(reading, (data) => [
    data.identity ? note(`identity ${data.identity}`) : undefined,
    reportsOf(member, data),
    decisionCards(data.history.toReversed()),
    note(`This seed has every decision about this member since ${dateAndTime(data.since)}.`),
  ]);
}

/** @param {string} address */
function linesAbout(address) {
  const entries = readLog().data?.entries ?? [];

  // A report has the form `Dead Node:IP:PORT:time:reporter`.
  const about = entries.filter(
    ({ line }) => line.peer === address || line.event.includes(`:${address}:`),
  );
  if (about.length === 0) return undefined;

  const cut = about.length > MAX_LINES ? `, the last ${MAX_LINES} of ${about.length} lines` : '';
  return [el('h3', {}, `In the log${cut}`), logList(about.slice(-MAX_LINES))];
}

/** @param {string} address */
export function cardOf(address) {
  // The status is from the same answer as the table and the header, so they cannot differ.
  const member = findMember(address);
  const status = whenKnown(readMembers(), () => (member ? statusOf(member) : 'No such member.'));

  return [
    el('h2', {}, address, nameOf(address)),
    status,
    isSeed && member && historyOf(member),
    linesAbout(address),
  ];
}
