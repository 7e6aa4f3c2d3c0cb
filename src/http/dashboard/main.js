// Selects the view, shows the log, and shows how current the data is.

import { health } from './health.js';
import { locks } from './locks.js';
import { messages } from './messages.js';
import { overlay } from './overlay.js';
import { byId, entry, isSeed, log, shown } from './parts.js';
import { links, store } from './store.js';
import { votes } from './votes.js';

const LINES = 300;
const RANK = { ERROR: 0, WARN: 1, INFO: 2, DEBUG: 3 };
const events = {
  held: false,
  fits(line) {
    return RANK[line.level] <= RANK[byId('level').value] && JSON.stringify(line).toLowerCase().includes(byId('words').value.toLowerCase());
  },
  open() {
    if (this.held) return;
    byId('lines').replaceChildren(...log.lines.filter(this.fits).slice(-LINES).reverse().map(entry));
  },
  close() {},
  hear(line) {
    if (this.held || !this.fits(line)) return;
    byId('lines').prepend(entry(line));
    if (byId('lines').children.length > LINES) byId('lines').lastChild.remove();
  },
};
byId('words').form.addEventListener('input', () => events.open());
byId('words').form.addEventListener('submit', (event) => event.preventDefault());
byId('hold').onclick = () => {
  events.held = !events.held;
  byId('hold').setAttribute('aria-pressed', events.held);
  if (!events.held) events.open();
};

const views = isSeed ? { overlay, votes, events } : { overlay, messages, store, locks, links, events };
let current, name;

/** Decodes `%20` and the like, if the text is valid. */
function plain(text) {
  try { return decodeURIComponent(text); } catch { return text; }
}

/** Shows the part of the address after `#`: a view and, after a slash, its subject. */
function route() {
  const [wanted, ...what] = location.hash.slice(1).split('/').map(plain);
  const next = Object.hasOwn(views, wanted) ? wanted : 'overlay';
  if (name !== next) {
    current?.close();
    name = next;
    current = views[name];
    for (const section of document.querySelectorAll('main > section')) section.hidden = section.id !== `view-${name}`;
    for (const link of document.querySelectorAll('nav a')) {
      if (link.hash === `#${name}`) link.setAttribute('aria-current', 'page'); else link.removeAttribute('aria-current');
    }
  }
  current.open(what.join('/') || undefined);
}

log.hears.add((line, old) => {
  current?.hear(line, old);
  if (!old) health.hear(line);
});

/** Shows the node's state, and the age of data that is late. */
function showState() {
  const now = Date.now();
  const { state, readiness } = health;
  const snapshots = [...shown];

  // Data is stale if the log stream is cut, or a snapshot is 3 s overdue.
  const cutAt = log.stream.broken;
  const isStale = Boolean(cutAt) || snapshots.some(({ at, next }) => at + next + 3000 < now);
  const age = Math.round((now - Math.min(cutAt || now, ...snapshots.map(({ at }) => at))) / 1000);

  // A node that is not ready refuses some requests. Its reason explains that best.
  const inTrouble = state.includes(':');
  const isStateFresh = !cutAt && now - readiness.at < readiness.next + 3000;
  const late = snapshots.find(({ failed }) => failed);
  const why = inTrouble && isStateFresh ? state : `no answer${late ? ` (${late.failed})` : ''}`;

  const words = isStale ? `${why}; shown as of ${age} s ago, trying again` : state;
  const place = byId('feed');
  if (place.textContent !== words) place.textContent = words;
  place.classList.toggle('broken', isStale || inTrouble);
  byId('health').classList.toggle('stale', isStale && why !== state);
}
setInterval(showState, 250);

/** Ends streams while the page is hidden. Later they continue with the missed events. */
function followVisibility() {
  if (document.hidden) {
    // A browser opens only six connections to a site, so a hidden page frees its own.
    log.stream.close();
    health.close();
    current?.close();
    return;
  }

  log.lines.length = 0;
  log.stream.open();
  health.open();
  name = undefined;
  route();
}
document.addEventListener('visibilitychange', followVisibility);
// The view has a stream too, so a hidden page shows it only when it becomes visible.
addEventListener('hashchange', () => { if (!document.hidden) route(); });
followVisibility();
