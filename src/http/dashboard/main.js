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
function tell() {
  const [now, { state, readiness }] = [Date.now(), health];
  const oldest = Math.min(now, ...[...shown].map(({ at, next }) => at + next + 3000));
  const place = byId('feed');
  const late = [...shown].find(({ failed }) => failed);
  const { broken: cut } = log.stream;
  const broken = Boolean(cut) || oldest < now;
  const since = Math.round((now - Math.min(cut || now, ...[...shown].map(({ at }) => at))) / 1000);
  const unwell = state.includes(':');
  // A node that is not ready refuses some requests. Its reason explains that best.
  const why = unwell && !cut && now - readiness.at < readiness.next + 3000 ? state : `no answer${late ? ` (${late.failed})` : ''}`;
  const words = broken ? `${why}; shown as of ${since} s ago, trying again` : state;
  if (place.textContent !== words) place.textContent = words;
  place.classList.toggle('broken', broken || unwell);
  byId('health').classList.toggle('stale', broken && why !== state);
}
setInterval(tell, 250);

/** Ends streams while the page is hidden. Later they continue with the missed events. */
function look() {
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
document.addEventListener('visibilitychange', look);
// The view has a stream too, so a hidden page shows it only when it becomes visible.
addEventListener('hashchange', () => { if (!document.hidden) route(); });
look();
