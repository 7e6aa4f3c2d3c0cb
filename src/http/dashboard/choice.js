// The choices of the user. They are all in the URL, so a reload, a link and the back button keep
// them. An example is `#store?key=colour&member=10.0.0.7:6000`: the view, and then the choices of
// all views.

import { draw } from './state.js';

/**
 * New choices by name. A list is the value of a repeated name, and an empty text removes a choice.
 * @typedef {Record<string, string | string[]>} Changes
 */

function parse() {
  const [view, ...query] = location.hash.slice(1).split('?');
  return { view, choices: new URLSearchParams(query.join('?')) };
}

export function chosenView() {
  return parse().view;
}

/**
 * The value of a choice, or an empty text.
 * @param {string} name
 */
export function chosen(name) {
  return parse().choices.get(name) ?? '';
}

/** @param {string} name */
export function chosenList(name) {
  return parse().choices.getAll(name);
}

/**
 * The target of a link that changes some choices, and keeps the others.
 * @param {Changes} changes
 * @param {string} [view]
 */
export function hrefWith(changes, view = chosenView()) {
  const { choices } = parse();
  for (const [name, values] of Object.entries(changes)) {
    choices.delete(name);
    for (const value of [values].flat().filter(Boolean)) choices.append(name, value);
  }
  return choices.size > 0 ? `#${view}?${choices}` : `#${view}`;
}

/**
 * Changes some choices, as a click on a link does.
 * @param {Changes} changes
 */
export function choose(changes) {
  location.hash = hrefWith(changes);
}

/** The fields whose value is the choice of their name. */
const fields = /** @type {NodeListOf<HTMLInputElement>} */ (
  document.querySelectorAll('form[role=search] [name]')
);

/** Shows the choices in their fields. */
export function drawFields() {
  for (const field of fields) {
    const value = chosen(field.name);
    if (field.type === 'checkbox') field.checked = value !== '';
    else if (field.value !== value) field.value = value;
  }
}

/** @param {HTMLInputElement} field */
function takeField(field) {
  const isOff = field.type === 'checkbox' && !field.checked;
  const changes = { [field.name]: isOff ? '' : field.value };

  // Another filter gives another list, which begins at its first page.
  const { pages } = field.form?.dataset ?? {};
  if (pages) changes[pages] = '';

  // The back button should not undo each letter.
  history.replaceState(null, '', hrefWith(changes));
  draw();
}

for (const field of fields) {
  field.addEventListener('input', () => takeField(field));
  field.form?.addEventListener('submit', (event) => event.preventDefault());
}
