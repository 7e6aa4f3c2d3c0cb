// The overlay with its members, and the details of one of them.

import { degrees } from './charts.js';
import { Graph } from './graph.js';
import { Snapshot, ask, brief, byId, clock, count, day, el, entry, gently, goneAt, isSeed, link, log, me, nameOf, renew, reveal, setMembers, table } from './parts.js';

const LASTS = 60_000; // so long somebody who is gone stays in the picture
const FEW_GONE = 20;
const ROWS = 100;
const TABLES = 1000; // so often at most is what stands beside the picture made anew
const OTHERS = 'others'; // the symbol for the members to which this peer has no link
const FEW_TROUBLED = 12; // greatest number of unlinked members that get their own symbol because they are not alive
const graph = new Graph(byId('graph'), (id) => { if (id !== OTHERS) location.hash = `overlay/${id}`; });
const gone = new Map(); // since when
let members = [];
let chosen, later;

const network = new Snapshot(isSeed ? 'topology' : 'members', 1000, (said) => {
  if (isSeed) return show(said.nodes, said.links);
  setMembers(said);
  show(said.members, said.neighbours.map((other) => [me, other]));
}, (reason) => { byId('found').textContent = reason; });

function show(all, links) {
  const now = Date.now();
  const first = !members.length;
  const is = { alive: 1, suspect: 1 };
  // Many who are gone would crowd a new picture.
  const hides = first && all.filter(({ status }) => !is[status]).length > FEW_GONE;
  for (const { address, status } of all) {
    if (is[status]) gone.delete(address);
    else if (!gone.has(address)) gone.set(address, hides ? 0 : now);
  }
  members = all;
  const here = all.filter(({ address }) => !gone.has(address) || now < gone.get(address) + LASTS);
  const nodes = here.map(({ address, status }) => ({ id: address, status, name: nameOf(address) }));
  if (isSeed) graph.set(nodes, links); else graph.set(...surroundings(nodes, links));
  const alive = all.filter(({ status }) => is[status]).length;
  byId('legend').replaceChildren(...[`${count(alive, 'member')}, ${count(links.length, 'link')}${isSeed ? '' : ' of this peer'}`,
    '● alive', '▲ suspect', '✕ dead', '○ left', ...graph.nodes.has(OTHERS) ? ['┄ reached through neighbours'] : []].map((words) => el('span', {}, words)));
  const alone = () => {
    later = undefined;
    if (isSeed) byId('degrees').replaceChildren(el('h2', {}, 'Links of a member'), ...[degrees(members.filter(({ status }) => is[status]).map(({ degree }) => degree))].flat());
    list();
  };
  // A peer's data about a member is in the list that has just arrived.
  if (chosen && !isSeed) card();
  if (first) alone();
  else later ??= setTimeout(alone, TABLES);
}

/**
 * The picture of a peer, which knows only its own links. One symbol stands for the members behind its neighbours,
 * because loose dots would look like a partition.
 */
function surroundings(nodes, links) {
  const near = new Set([me, ...links.flat()]);
  const far = nodes.filter(({ id }) => !near.has(id));
  const single = [...far.filter(({ id }) => id === chosen), ...far.filter(({ id, status }) => id !== chosen && status !== 'alive').slice(0, FEW_TROUBLED)];
  const others = far.filter((node) => node.status === 'alive' && !single.includes(node)).length;
  const shown = [...nodes.filter(({ id }) => near.has(id)), ...single].map((node) => node.id === me ? { ...node, name: 'this peer', weight: 9 } : node);
  if (!others) return [shown, links];
  const behind = [...links.map(([, neighbour]) => neighbour), ...single.filter(({ status }) => status === 'alive' || status === 'suspect').map(({ id }) => id)];
  return [[...shown, { id: OTHERS, status: 'alive', name: count(others, 'more member'), weight: 30 }], [...links, ...behind.map((id) => [OTHERS, id, 'indirect'])]];
}

const told = ({ tags = {} }, except) => Object.entries(tags).filter(([name]) => name !== except).map((tag) => tag.join('=')).join(', ');

/** The order of the table: trouble comes first. Only the latest deaths count, so that old ones do not hide the living. */
function byTrouble(all) {
  const [suspect, dead, alive, left] = ['suspect', 'dead', 'alive', 'left'].map((wanted) => all.filter(({ status }) => status === wanted));
  dead.sort((a, b) => goneAt(b.address) - goneAt(a.address));
  alive.sort((a, b) => (b.degree ?? 0) - (a.degree ?? 0));
  return [...suspect, ...dead.slice(0, FEW_GONE), ...alive, ...dead.slice(FEW_GONE), ...left];
}

function list() {
  const words = byId('find').value.trim();
  const tagged = members.some((member) => told(member, 'name'));
  const found = byTrouble(members.filter((member) => `${member.address} ${told(member)}`.includes(words)));
  graph.sought = words ? found.map(({ address }) => graph.nodes.get(address)).filter(Boolean) : [];
  graph.paint();
  const rows = found.slice(0, ROWS).map((member) => {
    const { address, status, degree, joined, gone: went } = member;
    return [link(address), el('span', { class: status }, status), isSeed ? degree : day(joined ?? went), ...tagged ? [brief('tags', told(member, 'name'))] : []];
  });
  byId('found').textContent = found.length > ROWS ? `${ROWS} of ${found.length}; find shows others` : words ? `${found.length} found` : '';
  renew(byId('members'), table(['member', 'status', isSeed ? 'links' : 'since', ...tagged ? ['tags'] : []], rows));
}

/** The decisions of the seeds about a member, with each vote. */
export function decision({ change, committed, time, proposer, reporters, votes, peer }) {
  const outcome = committed === undefined ? 'open' : committed ? 'committed' : 'rejected';
  return el('article', {},
    el('h3', {}, `${change} ${outcome} `, peer ? link(peer) : '', el('span', { class: 'quiet' }, time ? ` ${clock(time)}` : '')),
    el('p', { class: 'quiet' }, `Proposed by ${proposer}${reporters.length ? `, reported by ${reporters.join(', ')}` : ''}.`),
    el('ul', {}, votes.map(({ seed, accept, reason }) => el('li', {}, `${seed} `, el('b', { class: accept ? 'yes' : 'no' }, accept ? '✓ accepts' : '✕ refuses'), `: ${reason}`))));
}

/** Decisions, with each committed change once, although several seeds may have proposed it. */
export function once(decisions) {
  const of = ({ change, peer, incarnation, committed }) => committed && [change, peer, incarnation].join();
  return decisions.filter((one, place) => !one.committed || decisions.findIndex((other) => of(other) === of(one)) === place);
}

const card = gently(async () => {
  const address = chosen;
  graph.chosen = address;
  graph.paint();
  if (!address) return;
  const heard = log.lines.filter((line) => line.peer === address || line.event.includes(`:${address}:`)).slice(-12).reverse();
  let body;
  if (isSeed) {
    try {
      const { status, incarnation, joined, gone: went, identity, history, since } = await ask(`members/${encodeURIComponent(address)}`);
      body = [el('p', {}, el('b', { class: status }, status), ` · incarnation ${incarnation} · ${joined ? 'joined' : 'gone'} ${day(joined ?? went)}`),
        identity ? el('p', { class: 'quiet' }, `identity ${identity}`) : [],
        ...once(history.toReversed()).map(decision), el('p', { class: 'quiet' }, `This seed remembers all that was decided about it since ${day(since)}.`)];
    } catch (error) { body = [el('p', { class: 'no' }, error.message)]; }
  } else {
    const record = members.find((member) => member.address === address);
    body = record ? [el('p', {}, el('b', { class: record.status }, record.status), ` · incarnation ${record.incarnation}`), el('p', {}, told(record))] : [el('p', {}, 'No such member.')];
  }
  if (address !== chosen) return;
  byId('card').replaceChildren(el('h2', {}, address, brief('name', nameOf(address))), ...body.flat(), heard.length ? el('h3', {}, 'In the log') : '', el('ol', { class: 'rows' }, heard.map(entry)));
});

byId('find').addEventListener('input', list);
byId('find').form.addEventListener('submit', (event) => {
  event.preventDefault();
  if (graph.sought?.length) location.hash = `overlay/${graph.sought[0].id}`;
});
byId('in').onclick = () => graph.zoom(1.4);
byId('out').onclick = () => graph.zoom(1 / 1.4);
byId('fit').onclick = () => graph.fit();

const MOVES = /^(registration|leave|dead-node) committed|^dead node confirmed|^neighbour|^suspicion refuted|^peer list/;
export const overlay = {
  open(address) {
    chosen = address;
    network.start();
    card().then(() => { if (address) reveal(byId('card')); });
  },
  close() {
    network.stop();
  },
  hear(line, old) {
    if (old) return;
    if (/^(dead-node proposed|suspected|suspect notice)/.test(line.event)) graph.suspect(line.peer);
    if (MOVES.test(line.event)) network.soon();
    if (line.peer && line.peer === chosen) card();
  },
};
// tests/browser/figures.mjs measures with this how smoothly the graph moves.
window.overlayGraph = graph;
