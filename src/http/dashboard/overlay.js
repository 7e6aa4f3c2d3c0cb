// The view Overlay: the members as a table and as a picture, and the card of one of them.

/** @import { Member, Seed, Topology } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { isSeed, ownAddress } from './api.js';
import { cardOf } from './card.js';
import { degreeChart } from './charts.js';
import { choose, chosen } from './choice.js';
import { byId, el, patch } from './dom.js';
import { Graph } from './graph.js';
import { goneAt, isPresent, memberLink, readMembers, readSeeds, tagsOf } from './network.js';
import { OTHERS, pictureOf } from './picture.js';
import { read } from './state.js';
import { count, dateAndTime } from './text.js';
import { brief, drawDetails, table, whenKnown } from './widgets.js';

/** Most rows of the table. The search finds the other members. */
const MAX_ROWS = 100;
/** Most dead members at the top of the table, so that old deaths do not hide the living. */
const MAX_FIRST_DEAD = 20;

/** @typedef {[string, string][]} Links */

export const graph = new Graph(/** @type {HTMLCanvasElement} */ (byId('graph')), (id) => {
  if (id !== OTHERS) choose({ member: id });
});

/**
 * The links that this node knows: all at a seed, and its own at a peer.
 * @returns {Links | undefined}
 */
function readLinks() {
  if (!isSeed) return readMembers().data?.neighbours?.map((other) => [ownAddress, other]);

  /** @type {Reading<Topology>} */
  const topology = read('topology');
  return topology.data?.links;
}

/**
 * A function that gives the number of links of a member.
 * @param {Links} links
 * @returns {(member: Member) => number}
 */
function degreesOf(links) {
  const ends = Map.groupBy(links.flat(), (address) => address);
  return ({ address }) => ends.get(address)?.length ?? 0;
}

/**
 * The members that match the search. Trouble comes first, and at a seed then the hubs.
 * @param {Member[]} members
 * @param {Links} links
 */
function matching(members, links) {
  const words = chosen('find').trim().toLowerCase();
  const found = members.filter((member) =>
    `${member.address} ${tagsOf(member)}`.toLowerCase().includes(words),
  );
  const groups = Object.groupBy(found, ({ status }) => status);
  const { suspect = [], dead = [], alive = [], left = [] } = groups;

  const degreeOf = degreesOf(links);
  if (isSeed) alive.sort((a, b) => degreeOf(b) - degreeOf(a));
  dead.sort((a, b) => goneAt(b) - goneAt(a));
  return [suspect, dead.slice(0, MAX_FIRST_DEAD), alive, dead.slice(MAX_FIRST_DEAD), left].flat();
}

/**
 * @param {Member[]} members
 * @param {Links | undefined} links
 */
function memberTable(members, links) {
  const hasTags = members.some((member) => tagsOf(member, 'name'));
  const head = ['member', 'status', isSeed ? 'links' : 'since', ...(hasTags ? ['tags'] : [])];
  const degreeOf = links && degreesOf(links);

  const rows = members.map((member) => {
    const { address, status, joined, gone } = member;
    const cells = [
      memberLink(address),
      el('span', { class: status }, status),
      isSeed ? degreeOf?.(member) : dateAndTime(joined ?? gone),
    ];
    if (hasTags) cells.push(brief('tags', tagsOf(member, 'name')));
    return { key: address, cells };
  });
  return table(head, rows);
}

/** @param {number} found */
function searchResult(found) {
  if (found > MAX_ROWS) return `${MAX_ROWS} of ${found}; use Find to see others`;
  return chosen('find') && `${found} found`;
}

/** @param {Seed} seed */
function seedItem({ address, reachable }) {
  if (reachable === false) return el('li', { class: 'dead' }, `✕ seed ${address} unreachable`);
  return el('li', {}, `■ seed ${address}`, address === ownAddress && ' (this one)');
}

/**
 * @param {Member[]} members
 * @param {Links} links
 * @param {Member[]} found
 */
function drawPicture(members, links, found) {
  const picture = pictureOf(members, links, chosen('member'));
  const sought = chosen('find') ? found.map(({ address }) => address) : [];
  graph.show(picture, chosen('member'), sought);

  const present = members.filter(isPresent);
  const size = `${count(present.length, 'member')}, ${count(links.length, 'link')}`;
  const legend = [
    isSeed ? size : `${size} on this peer`,
    '● alive',
    '▲ suspect',
    '✕ dead',
    '○ left',
  ];
  if (picture.links.some(({ isIndirect }) => isIndirect))
    legend.push('┄ reached through neighbours');
  patch(
    'legend',
    legend.map((words) => el('span', {}, words)),
  );

  const degrees = present.map(degreesOf(links));
  patch('degrees', isSeed && [el('h2', {}, 'Links per member'), degreeChart(degrees)]);
}

export function drawOverlay() {
  const reading = readMembers();
  const members = reading.data?.members;
  const links = readLinks();

  const found = matching(members ?? [], links ?? []);
  const listed = whenKnown(reading, () => memberTable(found.slice(0, MAX_ROWS), links));
  patch('members', listed);
  patch('found', searchResult(found.length));

  // Without data the graph is hidden, and keeps its layout for the next answer.
  byId('view-overlay').classList.toggle('unknown', !members || !links);
  if (members && links) drawPicture(members, links, found);
  patch('seed-row', readSeeds().data?.seeds.map(seedItem));

  drawDetails('card', 'member', 'Select a member to see its history.', cardOf);
}

// Enter in the search chooses the first member that it has found.
byId('search').addEventListener('submit', () => byId('members').querySelector('a')?.click());
byId('zoom-in').addEventListener('click', () => graph.zoom(1.4));
byId('zoom-out').addEventListener('click', () => graph.zoom(1 / 1.4));
byId('fit').addEventListener('click', () => graph.fit());
