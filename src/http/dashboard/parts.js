// Shared by all views: elements, requests, data that refreshes itself, and the log stream.
// Text of other users stays text: `el` makes text nodes, and nothing here parses HTML.

const SVG = 'http://www.w3.org/2000/svg';
export const byId = (id) => document.getElementById(id);
export const { role, address: me } = document.documentElement.dataset;
export const isSeed = role === 'seed';
// The routes may be nested.
const urlOf = (path) => new URL(`../${path}`, import.meta.url);

function fill(made, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith('on')) made.addEventListener(name.slice(2), value);
    else if (value !== undefined && value !== false) made.setAttribute(name, value);
  }
  made.append(...children.flat().filter((child) => child !== undefined).map((child) => child instanceof Node ? child : String(child)));
  return made;
}
/** An element with attributes, handlers (`onclick`) and children. Other children become text. */
export const el = (name, attributes = {}, ...children) => fill(document.createElement(name), attributes, children);
export const svg = (name, attributes = {}, ...children) => fill(document.createElementNS(SVG, name), attributes, children);

/** A table, or a short text if there are no rows. */
export function table(head, rows) {
  if (!rows.length) return el('p', { class: 'quiet' }, 'None.');
  const cells = (row) => el('tr', {}, row.map((cell) => el('td', {}, cell ?? '–')));
  return el('table', {}, el('thead', {}, el('tr', {}, head.map((name) => el('th', { scope: 'col' }, name)))), el('tbody', {}, rows.map(cells)));
}

export const clock = (time) => time ? new Date(time).toLocaleTimeString('en-GB') + '.' + String(new Date(time).getMilliseconds()).padStart(3, '0') : '–';
export const day = (time) => time ? new Date(time).toLocaleString('en-GB') : '–';
export const count = (number, one, many = one + 's') => `${number} ${number === 1 ? one : many}`;

// Large whole numbers keep their original text if the browser supports that. JavaScript would round them.
export const isExact = Boolean(JSON.rawJSON);
const kept = (key, value, { source } = {}) => isExact && Number.isInteger(value) && !Number.isSafeInteger(value) ? JSON.rawJSON(source) : value;

/** Sends a request to the node that serves this page. Throws the answer if it is an error. */
export async function ask(path, method = 'GET', body) {
  const options = { method, signal: AbortSignal.timeout(20_000) };
  if (body) {
    options.body = JSON.stringify(body);
    options.headers = { 'Content-Type': 'application/json' };
  }
  const answer = await fetch(urlOf(path), options);
  const text = await answer.text();
  const data = text.startsWith('{') ? JSON.parse(text, kept) : text;
  // The 503 of `ready` is a state, not an error.
  if (!answer.ok && data.ready !== false) throw new Error(data.error ?? answer.statusText, { cause: answer.status });
  return data;
}

/** Replaces the children of an element, and keeps the keyboard focus. */
export function renew(place, ...children) {
  const at = place.contains(document.activeElement) && document.activeElement.matches('button') && document.activeElement.textContent;
  place.replaceChildren(...children.flat());
  if (at) [...place.querySelectorAll('button')].find((button) => button.textContent === at)?.focus({ preventScroll: true });
}

const sleep = (pause) => new Promise((done) => { setTimeout(done, pause); });

/** Runs some work on request, a few times a second at most, and never twice at the same time. */
export function gently(work, pause = 250) {
  let busy = false;
  let again = false;
  return async function asked() {
    again = busy;
    if (busy) return;
    busy = true;
    await work();
    sleep(pause).then(() => { busy = false; if (again) asked(); });
  };
}

/** The data that is shown at present. */
export const shown = new Set();
const LONGEST = 10_000; // pause between two requests for a snapshot

/**
 * Refreshes the data of a path while it is shown, and earlier after `soon`. With `showUnavailable`, a 503 counts
 * as an answer, and that function gets its reason.
 */
export class Snapshot {
  constructor(path, pause, show, showUnavailable) {
    Object.assign(this, { path, pause, show, showUnavailable, at: 0, next: pause, failed: '' });
  }
  start() {
    if (shown.has(this)) return;
    shown.add(this);
    this.at = Date.now();
    this.load();
  }
  stop() {
    shown.delete(this);
    clearTimeout(this.timer);
  }
  /** Refreshes soon, because the data has changed. */
  soon() {
    if (!shown.has(this) || this.hurry) return;
    this.hurry = true;
    if (!this.loading) this.wait(40);
  }
  wait(pause) {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.load(), pause);
  }
  /** Requests and shows the data, and schedules the next request. `at` is the time of the last answer. */
  async load() {
    if (this.loading) return;
    this.loading = true;
    this.hurry = false;

    const begun = performance.now();
    let took = 0;
    try {
      const data = await ask(this.path);
      took = performance.now() - begun;
      // A button must not disappear while it is pressed.
      while (document.querySelector('main button:active')) await sleep(50);
      if (shown.has(this)) await this.show(data);
      this.at = Date.now();
      this.failed = '';
    } catch (error) {
      this.failed = error.message;
      if (error.cause === 503 && this.showUnavailable) {
        this.showUnavailable(error.message);
        this.at = Date.now();
        this.failed = '';
      }
    }
    this.loading = false;

    // In a large network requests are rarer, so that the page costs the node little time.
    this.next = Math.min(LONGEST, Math.max(this.pause, 20 * took));
    if (shown.has(this)) this.wait(this.hurry ? Math.max(100, 4 * took) : this.next);
  }
}

/** A stream of events. The browser resumes a broken stream by itself. A refused one is started again. */
export class Stream {
  constructor(path, hear) { Object.assign(this, { path, hear, broken: 0 }); }
  open() {
    this.close();
    const source = this.source = new EventSource(urlOf(this.path));
    source.onopen = () => { this.broken = 0; this.opened = performance.now(); };
    source.onerror = () => {
      this.broken ||= Date.now();
      if (source.readyState === EventSource.CLOSED) this.again = setTimeout(() => this.open(), 1000);
    };
    source.onmessage = ({ data }) => this.hear(JSON.parse(data));
    source.addEventListener('missed', () => this.hear());
  }
  close() {
    this.source?.close();
    clearTimeout(this.again);
  }
}

const KEPT = 1000;
/** The log stream, newest line last. It begins with some earlier lines, which are `old`. */
export const log = { lines: [], hears: new Set() };
log.stream = new Stream(`events?last=${KEPT / 4}`, (line) => {
  // Lines that the page was too slow for are lost. They cannot be requested again.
  if (!line) return;
  log.lines.push(line);
  if (log.lines.length > KEPT) log.lines.splice(0, log.lines.length - KEPT);

  // The earlier lines are those that arrive within 300 ms of the opening.
  const old = !(performance.now() - log.stream.opened > 300);
  for (const hear of log.hears) hear(line, old);
});

/** A log line as a list entry. */
export function entry(line) {
  const { time, level, who, address, event, ...rest } = line;
  const words = Object.entries(rest).map(([key, value]) => ` ${key}=${value}`);
  return el('li', { class: level }, el('time', {}, clock(time)), el('b', {}, event), words);
}

/** Scrolls to the selected details, which may be out of sight on a narrow screen. */
export function reveal(place) {
  if (matchMedia('(max-width: 60rem)').matches) place.scrollIntoView({ block: 'nearest' });
}

/** A user's text on one line, cut to fit. The tooltip has all of it. */
export const brief = (kind, text) => text ? el('bdi', { class: `brief ${kind}`, title: text }, text) : '';

/** The members of the last answer of `members`, by address. */
let records = new Map();
export function setMembers({ members }) { records = new Map(members.map((member) => [member.address, member])); }
/** The tag `name` of a member. Seeds know no tags. */
export const nameOf = (address) => records.get(address)?.tags?.name;
/** The time of a member's death or leave in milliseconds. One that the last answer lacks has just happened. */
export const goneAt = (address) => Date.parse(records.get(address)?.gone) || Number.MAX_SAFE_INTEGER;

/** The address of a member, as a button that shows its details, and its name. */
export const link = (address) => [el('button', { type: 'button', class: 'link', onclick: () => { location.hash = `overlay/${address}`; } }, address), brief('name', nameOf(address))];
