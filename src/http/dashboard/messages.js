// The latest messages, and the spread of one of them.

import { coverage } from './charts.js';
import { Snapshot, ask, brief, byId, clock, count, el, link, nameOf, renew, reveal, table } from './parts.js';

const milliseconds = (micros) => `${(micros / 1000).toFixed(2)} ms`;
let chosen;

const latest = new Snapshot('gossip?last=25', 2000, ({ messages: all }) => {
  const row = ({ id, message, origin, received, topic }) => el('li', {}, el('time', {}, clock(received)), brief('topic', topic),
    el('button', { type: 'button', 'aria-pressed': id === chosen, onclick: () => spread(id).then(() => reveal(byId('spread'))) }, message.slice(0, 200) || '(empty)'), el('span', { class: 'quiet' }, ` from ${origin}`, brief('name', nameOf(origin))));
  renew(byId('latest'), all.reverse().map(row));
});

/** Requests and shows the times at which the members received a message. A later choice overrides it. */
async function spread(id) {
  chosen = id;
  const place = byId('spread');
  place.replaceChildren(el('p', { class: 'quiet' }, 'Asking the members.'));
  try {
    const { message, members, arrivals, missing, silent } = await ask(`gossip/${id}/spread`);
    if (id !== chosen) return;

    const times = arrivals.map(({ after_us: after }) => after);
    const quantile = (share) => milliseconds(times[Math.max(0, Math.ceil(share * times.length) - 1)] ?? 0);
    const asked = arrivals.length + missing.length + silent.length;
    place.replaceChildren(el('h2', {}, brief('topic', message.topic), message.message.slice(0, 200)),
      el('p', {}, `${arrivals.length} of ${count(asked, 'member')} ${asked < members ? `asked (of ${members}) ` : ''}had it: half within ${quantile(0.5)}, 99 % within ${quantile(0.99)}, all within ${quantile(1)}.`),
      coverage(times.map((time) => time / 1000), asked),
      silent.length ? el('p', { class: 'no' }, `No answer: ${silent.map(({ address, reason }) => `${address} (${reason})`).join(', ')}`) : '',
      missing.length ? el('p', { class: 'no' }, `Without it: ${missing.join(', ')}`) : '',
      el('div', { class: 'wide' }, table(['member', 'had it after'], arrivals.map(({ address, after_us: after }) => [link(address), milliseconds(after)]))));
  } catch (error) { if (id === chosen) place.replaceChildren(el('p', { class: 'no' }, error.message)); }
}

byId('publish').addEventListener('submit', async (event) => {
  event.preventDefault();
  const input = event.target.elements.payload;
  try {
    const { id } = await ask('gossip', 'POST', { payload: input.value });
    input.value = '';
    latest.soon();
    // The message is still spreading. A moment later all members have it.
    setTimeout(() => spread(id), 300);
  } catch (error) { byId('spread').replaceChildren(el('p', { class: 'no' }, error.message)); }
});

export const messages = {
  open: () => latest.start(),
  close: () => latest.stop(),
  hear({ event }) { if (/^gossip/.test(event)) latest.soon(); },
};
