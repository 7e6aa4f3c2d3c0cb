// The overlay with its members, and the details of one of them.

import { degrees } from './charts.js';
import { Graph } from './graph.js';
import { Snapshot, ask, brief, byId, clock, count, day, el, entry, gently, goneAt, isSeed, link, log, me, nameOf, renew, reveal, setMembers, table } from './parts.js';

const LASTS = 60_000; // milliseconds for which a gone member stays in the picture
const FEW_GONE = 20;
const ROWS = 100;
const TABLES = 1000; // least milliseconds between two renewals of the table and the chart
const OTHERS = 'others'; // the symbol for the members to which this peer has no link
const FEW_TROUBLED = 12; // greatest number of unlinked members that get their own symbol because they are not alive
const graph = new Graph(byId('graph'), (id) => { if (id !== OTHERS) location.hash = `overlay/${id}`; });
const gone = new Map(); // since when
let members = [];
let chosen, later;

const network = new Snapshot(isSeed ? 'topology' : 'members', 1000, (data) => {
  if (isSeed) return show(data.nodes, data.links);
  setMembers(data);
  show(data.members, data.neighbours.map((other) => [me, other]));
}, (reason) => { byId('found').textContent = reason; });

const isMember = ({ status }) => status === 'alive' || status === 'suspect';

/** Shows a new list of members and links. */
function show(all, links) {
  const now = Date.now();
  const first = !members.length;
  members = all;

  // Many gone members would crowd a new picture, so they count as long gone.
  const hides = first && all.filter((node) => !isMember(node)).length > FEW_GONE;
  for (const node of all) {
    if (isMember(node)) gone.delete(node.address);
    else if (!gone.has(node.address)) gone.set(node.address, hides ? 0 : now);
  }

  const here = all.filter(({ address }) => !gone.has(address) || now < gone.get(address) + LASTS);
  const nodes = here.map(({ address, status }) => ({ id: address, status, name: nameOf(address) }));
  if (isSeed) graph.set(nodes, links); else graph.set(...surroundings(nodes, links));

  const alive = all.filter(isMember).length;
  byId('legend').replaceChildren(...[`${count(alive, 'member')}, ${count(links.length, 'link')}${isSeed ? '' : ' of this peer'}`,
    '● alive', '▲ suspect', '✕ dead', '○ left', ...graph.nodes.has(OTHERS) ? ['┄ reached through neighbours'] : []].map((words) => el('span', {}, words)));

  // A peer's data about a member is in the list that has just arrived.
  if (chosen && !isSeed) card();
  if (first) showTables();
  else later ??= setTimeout(showTables, TABLES);
}

function showTables() {
  later = undefined;
  if (isSeed) byId('degrees').replaceChildren(el('h2', {}, 'Links of a member'), ...[degrees(members.filter(isMember).map(({ degree }) => degree))].flat());
  list();
}

/**
 * The picture of a peer, which knows only its own links. One symbol stands for the members behind its neighbours,
 * because loose dots would look like a partition.
 */
function surroundings(nodes, links) {
  const near = new Set([me, ...links.flat()]);
  const far = nodes.filter(({ id }) => !near.has(id));
  // The chosen member and a few in trouble keep their own symbols.
  const single = [...far.filter(({ id }) => id === chosen), ...far.filter(({ id, status }) => id !== chosen && status !== 'alive').slice(0, FEW_TROUBLED)];
  const others = far.filter((node) => node.status === 'alive' && !single.includes(node)).length;
  const shown = [...nodes.filter(({ id }) => near.has(id)), ...single].map((node) => node.id === me ? { ...node, name: 'this peer', weight: 9 } : node);
  if (!others) return [shown, links];

  const behind = [...links.map(([, neighbour]) => neighbour), ...single.filter(isMember).map(({ id }) => id)];
  return [[...shown, { id: OTHERS, status: 'alive', name: count(others, 'more member'), weight: 30 }], [...links, ...behind.map((id) => [OTHERS, id, 'indirect'])]];
}

const tagsOf = ({ tags = {} }, except) => Object.entries(tags).filter(([name]) => name !== except).map((tag) => tag.join('=')).join(', ');

/** The order of the table: trouble comes first. Only the latest deaths count, so that old ones do not hide the living. */
function byTrouble(all) {
  const [suspect, dead, alive, left] = ['suspect', 'dead', 'alive', 'left'].map((wanted) => all.filter(({ status }) => status === wanted));
  dead.sort((a, b) => goneAt(b.address) - goneAt(a.address));
  alive.sort((a, b) => (b.degree ?? 0) - (a.degree ?? 0));
  return [...suspect, ...dead.slice(0, FEW_GONE), ...alive, ...dead.slice(FEW_GONE), ...left];
}

/** Shows the members that match the search, and marks them in the picture. */
function list() {
  const words = byId('find').value.trim();
  const tagged = members.some((member) => tagsOf(member, 'name'));
  const found = byTrouble(members.filter((member) => `${member.address} ${tagsOf(member)}`.includes(words)));
  graph.sought = words ? found.map(({ address }) => graph.nodes.get(address)).filter(Boolean) : [];
  graph.paint();

  const rows = found.slice(0, ROWS).map((member) => {
    const { address, status, degree, joined, gone: went } = member;
    return [link(address), el('span', { class: status }, status), isSeed ? degree : day(joined ?? went), ...tagged ? [brief('tags', tagsOf(member, 'name'))] : []];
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
  const key = ({ change, peer, incarnation, committed }) => committed && [change, peer, incarnation].join();
  return decisions.filter((one, place) => !one.committed || decisions.findIndex((other) => key(other) === key(one)) === place);
}

/** Shows the details of the chosen member. A seed adds its decisions. */
const card = gently(async () => {
  const address = chosen;
  graph.chosen = address;
  graph.paint();
  if (!address) return;
  const logged = log.lines.filter((line) => line.peer === address || line.event.includes(`:${address}:`)).slice(-12).reverse();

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
    body = record ? [el('p', {}, el('b', { class: record.status }, record.status), ` · incarnation ${record.incarnation}`), el('p', {}, tagsOf(record))] : [el('p', {}, 'No such member.')];
  }

  // The user may have chosen another member meanwhile.
  if (address !== chosen) return;
  byId('card').replaceChildren(el('h2', {}, address, brief('name', nameOf(address))), ...body.flat(), logged.length ? el('h3', {}, 'In the log') : '', el('ol', { class: 'rows' }, logged.map(entry)));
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
