// The health of the network, above each view: the seeds, the members, and whether this node is ready.

import { Snapshot, byId, count, el, me, setMembers } from './parts.js';

const RECENT = 600_000; // milliseconds for which a death counts as trouble
const facts = { seeds: [], members: [], ready: [], slow: [] };

const fact = (trouble, words) => el('li', { class: trouble || undefined }, trouble ? `▲ ${words}` : words);
function show(name, ...items) {
  facts[name] = items.flat();
  byId('health').replaceChildren(...Object.values(facts).flat());
}

const members = new Snapshot('members', 3000, (data) => {
  setMembers(data);
  const [alive, suspect, dead] = ['alive', 'suspect', 'dead'].map((wanted) => data.members.filter(({ status }) => status === wanted));
  const hasNewDeath = dead.some(({ gone }) => Date.now() - new Date(gone) < RECENT);
  show('members', fact(false, `${alive.length} alive`), fact(suspect.length && 'suspect', `${suspect.length} suspected`), fact(hasNewDeath && 'dead', `${dead.length} dead`));
}, () => show('members', fact('suspect', 'members unknown')));

const slow = new Snapshot('slow-members', 2000, ({ members: all }) => {
  const seconds = (millis) => `${(millis / 1000).toFixed(millis < 3000 ? 1 : 0)} s`;
  const troubles = ({ sync_ms: sync, lag_ms: lag, unsent_ms: unsent }) => [
    sync && `has a slow disk, ${seconds(sync)} a sync`, lag && `is ${seconds(lag)} behind`, unsent && `has data unsent for ${seconds(unsent)}`,
  ].filter(Boolean).join(' and ');
  show('slow', all.map((member) => fact('suspect', `${member.address} ${troubles(member)}`)));
}, () => show('slow'));

const seeds = new Snapshot('seeds', 2000, ({ seeds: all }) => {
  const seed = ({ address, reachable }) => el('li', { class: reachable === false ? 'dead' : undefined },
    `${reachable === false ? '✕' : '■'} seed ${address}${address === me ? ' (this one)' : reachable === false ? ' does not answer' : ''}`);
  byId('seed-row').replaceChildren(...all.map(seed));
}, () => {});

/** Sets `health.state` from the answer of `ready`, worst trouble first. `of` is the number of seeds. */
const readiness = new Snapshot('ready', 1000, ({ ready, reason, seeds_reachable: reached, of }) => {
  const quorum = Math.floor(of / 2) + 1;
  const noQuorum = of > 0 && reached < quorum;
  const isFull = reason.includes('the disk is full');
  if (health.reached !== reached) seeds.soon();
  health.reached = reached;

  if (!ready || noQuorum) health.state = `${ready ? 'no quorum' : 'not ready'}: ${reason}${noQuorum ? `; ${reached} of ${of} seeds reachable` : ''}`;
  else if (isFull) health.state = reason.slice(reason.indexOf('the disk is full'));
  else health.state = reached < of ? `degraded: ${count(of - reached, 'seed does', 'seeds do')} not answer` : 'live';

  const trouble = noQuorum ? 'dead' : reached < of && 'suspect';
  show('seeds', of ? fact(trouble, `${reached} of ${count(of, 'seed')}, quorum ${quorum}`) : fact(false, 'no seeds'));
  show('ready', fact(!ready && 'dead', ready ? 'ready' : 'not ready'), isFull ? fact('dead', 'disk full') : []);
});

export const health = {
  /** The state in words. Only that of a node in trouble has a colon. */
  state: 'connecting',
  readiness,
  open() { [readiness, seeds, members, slow].forEach((snapshot) => snapshot.start()); },
  close() { [readiness, seeds, members, slow].forEach((snapshot) => snapshot.stop()); },
  hear({ event }) { if (/committed|^dead node confirmed|^suspect|^suspicion/.test(event)) members.soon(); },
};
