// Makes elements, and puts them into the page. Users' text stays text: nothing here parses HTML.

const SVG = 'http://www.w3.org/2000/svg';

/**
 * A child of an element. False and undefined are left out, so a child can have a condition.
 * @typedef {Node | string | number | false | undefined} Child
 * @typedef {Child | Children[]} Children
 */

/**
 * Attributes by name. `data-key` identifies a row of a list for `patch`.
 * @typedef {Record<string, string | number | false | undefined>} Attributes
 */

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no element ${id}`);
  return element;
}

/**
 * @param {Children} children
 * @returns {Node[]}
 */
function nodesOf(children) {
  if (Array.isArray(children)) return children.flatMap(nodesOf);
  if (children === false || children === undefined || children === '') return [];
  return [children instanceof Node ? children : new Text(String(children))];
}

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes} attributes
 * @param {Children} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== false) element.setAttribute(name, String(value));
  }
  element.append(...nodesOf(children));
  return element;
}

/**
 * @param {string} name
 * @param {Attributes} attributes
 * @param {...Children} children
 */
export function el(name, attributes, ...children) {
  return fill(document.createElement(name), attributes, children);
}

/**
 * @param {string} name
 * @param {Attributes} attributes
 * @param {...Children} children
 */
export function svg(name, attributes, ...children) {
  return fill(document.createElementNS(SVG, name), attributes, children);
}

/**
 * Nodes of one kind can stand for each other.
 * @param {Node} node
 */
function kindOf(node) {
  const key = node instanceof Element ? node.getAttribute('data-key') : null;
  return `${node.nodeName} ${key}`;
}

/**
 * Makes a node of the page equal to a new one of its kind.
 * @param {Node} node
 * @param {Node} wanted
 */
function update(node, wanted) {
  if (!(node instanceof Element && wanted instanceof Element)) {
    if (node.nodeValue !== wanted.nodeValue) node.nodeValue = wanted.nodeValue;
    return;
  }

  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  if (node instanceof HTMLElement && wanted instanceof HTMLElement) node.onclick = wanted.onclick;
  updateChildren(node, [...wanted.childNodes]);
}

/**
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function updateChildren(parent, wanted) {
  const unused = Map.groupBy(parent.childNodes, kindOf);
  const children = wanted.map((child) => {
    const existing = unused.get(kindOf(child))?.shift();
    if (existing) update(existing, child);
    return existing ?? child;
  });
  for (const child of [...unused.values()].flat()) child.remove();

  // A node that moves loses its selection, so those that are in order stay. That includes the
  // nodes behind one that has to move down.
  let next = parent.firstChild;
  for (const child of children) {
    if (child === next || child === next?.nextSibling) next = child.nextSibling;
    else parent.insertBefore(child, next);
  }
}

/**
 * Gives an element of the page these children. Only what differs is changed, so selected text, the
 * focus and a pressed button outlast a drawing.
 * @param {string} id
 * @param {...Children} children
 */
export function patch(id, ...children) {
  const parent = byId(id);
  const focused = document.activeElement;
  updateChildren(parent, nodesOf(children));
  if (!(focused instanceof HTMLElement) || focused === document.activeElement) return;

  // The focused element has moved with its row, or is gone. The keyboard goes on from near it.
  if (!focused.isConnected && !parent.hasAttribute('tabindex')) parent.tabIndex = -1;
  (focused.isConnected ? focused : parent).focus({ preventScroll: true });
}
