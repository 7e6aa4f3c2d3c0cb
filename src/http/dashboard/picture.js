// Selects the members and links that the picture of the overlay has.

/** @import { Member, Status } from './answers.d.ts' */

import { isSeed, nodeTime, ownAddress } from './api.js';
import { goneAt, isPresent } from './network.js';
import { count } from './text.js';

/** The id of the symbol for the members to which this peer has no link. */
export const OTHERS = 'others';

/** Milliseconds for which a member that is gone stays in the picture. */
const GONE_SHOWN = 60_000;
/** Most members that are gone in the picture. More would crowd it. */
const MAX_GONE = 20;
/** Most members without a link to this peer that get a symbol because they are not alive. */
const MAX_TROUBLED = 12;

/**
 * @typedef {object} Item A symbol of the picture.
 * @property {string} id
 * @property {Status} status
 * @property {string} [name]
 * @property {number} [weight] Enlarges the symbol, and gives its label priority.
 */

/**
 * @typedef {object} Picture
 * @property {Item[]} items
 * @property {{ from: string, to: string, isIndirect?: boolean }[]} links
 */

/**
 * The picture of a peer, which knows only its own links. One symbol stands for the members behind
 * its neighbours, because loose dots would look like a partition.
 * @param {Picture} picture
 * @param {string} chosen
 * @returns {Picture}
 */
function surroundings({ items, links }, chosen) {
  const neighbours = links.map(({ to }) => to);
  const own = items.filter(({ id }) => id === ownAddress);
  const near = items.filter(({ id }) => neighbours.includes(id));
  const far = items.filter(({ id }) => id !== ownAddress && !neighbours.includes(id));

  // The chosen member and a few in trouble keep their own symbols.
  const troubled = far.filter(({ status }) => status !== 'alive').slice(0, MAX_TROUBLED);
  const single = far.filter((item) => item.id === chosen || troubled.includes(item));
  const others = far.filter((item) => item.status === 'alive' && !single.includes(item));

  const centre = own.map((item) => ({ ...item, name: 'this peer', weight: 9 }));
  const shown = [...centre, ...near, ...single];
  if (others.length === 0) return { items: shown, links };

  /** @type {Item} */
  const rest = {
    id: OTHERS,
    status: 'alive',
    name: count(others.length, 'more member'),
    weight: 30,
  };
  const reached = [...neighbours, ...single.filter(isPresent).map(({ id }) => id)];
  const ways = reached.map((to) => ({ from: OTHERS, to, isIndirect: true }));
  return { items: [...shown, rest], links: [...links, ...ways] };
}

/**
 * @param {Member[]} members
 * @param {[string, string][]} links
 * @param {string} chosen The address of the chosen member, which is always in the picture.
 * @returns {Picture}
 */
export function pictureOf(members, links, chosen) {
  const justGone = members.filter((member) => nodeTime() - goneAt(member) < GONE_SHOWN);
  const lastGone = justGone.sort((a, b) => goneAt(b) - goneAt(a)).slice(0, MAX_GONE);
  const shown = members.filter(
    (member) => isPresent(member) || lastGone.includes(member) || member.address === chosen,
  );

  const picture = {
    items: shown.map(({ address, status, tags }) => ({ id: address, status, name: tags?.name })),
    links: links.map(([from, to]) => ({ from, to })),
  };
  return isSeed ? picture : surroundings(picture, chosen);
}
