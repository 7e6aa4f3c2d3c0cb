// The names that members hold.

import { Snapshot, byId, day, el, link, renew, table } from './parts.js';

const UNITS = [['d', 86_400], ['h', 3600], ['min', 60], ['s', 1]];

/** The time since a grant, in its greatest unit. A token is the time of its grant in milliseconds, by the holder's clock. */
function age(token) {
  const seconds = Math.max(0, (Date.now() - token) / 1000);
  const [unit, length] = UNITS.find(([, least]) => seconds >= 2 * least) ?? UNITS.at(-1);
  return `${Math.floor(seconds / length)} ${unit}`;
}

const claims = new Snapshot('claims', 2000, ({ claims: all }) => {
  const rows = all.map(({ name, holder, token }) => [name, link(holder), age(token), day(token), String(token)]);
  renew(byId('claims'), table(['name', 'holder', 'held for', 'since', 'token'], rows));
}, (reason) => renew(byId('claims'), el('p', { class: 'no' }, `Unknown: ${reason}`)));

export const locks = {
  open() { claims.start(); },
  close() { claims.stop(); },
  hear({ event }) { if (/^claim/.test(event)) claims.soon(); },
};
