// The members and seeds of the network, which the header and most views show.

/** @import { Member, Members, Seeds } from './answers.d.ts' */
/** @import { Reading } from './state.js' */

import { hrefWith } from './choice.js';
import { el } from './dom.js';
import { read } from './state.js';
import { inOneDirection } from './text.js';
import { brief } from './widgets.js';

/** @returns {Reading<Members>} */
export function readMembers() {
  return read('members');
}

/** @returns {Reading<Seeds>} */
export function readSeeds() {
  return read('seeds');
}

/** @param {number} seeds */
export function quorumOf(seeds) {
  return Math.floor(seeds / 2) + 1;
}

/** @param {string} address */
export function findMember(address) {
  return readMembers().data?.members.find((member) => member.address === address);
}

/**
 * Whether a member has neither left nor died.
 * @param {Pick<Member, 'status'>} member
 */
export function isPresent({ status }) {
  return status === 'alive' || status === 'suspect';
}

/**
 * The time of a member's leave or death in milliseconds, or 0.
 * @param {Member} member
 */
export function goneAt({ gone }) {
  return gone ? Date.parse(gone) : 0;
}

/**
 * The tags of a member as `name=value, name=value`.
 * @param {Member} member
 * @param {string} [except] The name of a tag to leave out.
 */
export function tagsOf({ tags = {} }, except) {
  const shown = Object.entries(tags).filter(([name]) => name !== except);
  return inOneDirection(shown.map((tag) => tag.join('=')).join(', '));
}

/**
 * The tag `name` of a member. Seeds know no tags.
 * @param {string} address
 */
export function nameOf(address) {
  return brief('name', findMember(address)?.tags?.name);
}

/**
 * The address of a member as a link to its card, and its name.
 * @param {string} address
 */
export function memberLink(address) {
  return [el('a', { href: hrefWith({ member: address }, 'overlay') }, address), nameOf(address)];
}
