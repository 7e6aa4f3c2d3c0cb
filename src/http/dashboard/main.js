// Draws the page: the chosen view, and the header. `state.js` explains how the parts work together.

import { isSeed } from './api.js';
import { chosenView, drawFields, hrefWith } from './choice.js';
import { byId, el, patch } from './dom.js';
import { drawEvents } from './events.js';
import { drawHeader } from './header.js';
import { drawLinks } from './links.js';
import { drawLocks } from './locks.js';
import { drawMessages } from './messages.js';
import { drawOverlay } from './overlay.js';
import { keepDrawing } from './state.js';
import { drawStore } from './store.js';
import { drawVotes } from './votes.js';

const SEED_VIEWS = [{ name: 'votes', title: 'Votes', draw: drawVotes }];
const PEER_VIEWS = [
  { name: 'messages', title: 'Messages', draw: drawMessages },
  { name: 'store', title: 'Store', draw: drawStore },
  { name: 'locks', title: 'Locks', draw: drawLocks },
  { name: 'links', title: 'Links', draw: drawLinks },
];
const VIEWS = [
  { name: 'overlay', title: 'Overlay', draw: drawOverlay },
  ...(isSeed ? SEED_VIEWS : PEER_VIEWS),
  { name: 'events', title: 'Events', draw: drawEvents },
];

function drawPage() {
  const shown = VIEWS.find(({ name }) => name === chosenView()) ?? VIEWS[0];
  for (const view of VIEWS) byId(`view-${view.name}`).hidden = view !== shown;

  const tabs = VIEWS.map(({ name, title }) =>
    el('a', { href: hrefWith({}, name), 'aria-current': name === shown.name && 'page' }, title),
  );
  patch('tabs', tabs);

  drawFields();

  // If a view fails, the header still has to show that its data grows old.
  try {
    shown.draw();
  } finally {
    drawHeader();
  }
}

// The link itself would replace the choices in the URL.
byId('skip').addEventListener('click', (event) => {
  event.preventDefault();
  byId('view').focus();
});

// The first click on a link changes the page, so the second of a double click would hit another.
document.addEventListener('click', (event) => {
  const isOnLink = event.target instanceof Element && event.target.closest('a') !== null;
  if (isOnLink && event.detail === 2) event.preventDefault();
});

keepDrawing(drawPage);
