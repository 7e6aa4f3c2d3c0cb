// A tab with the dashboard, as a user operates it. Screenshots go to `target/browser`.
//
// The page requests each path at its own times, so one part of it may be newer than another. A test
// therefore waits for each part that it checks.

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before } from 'node:test';
import { fileURLToPath } from 'node:url';
import { isFirefox, launchBrowser } from '../browser.mjs';
import { ask, until } from '../network.mjs';

const AXE = readFileSync(new URL(import.meta.resolve('axe-core/axe.min.js')), 'utf8');
const SHOTS = fileURLToPath(
  new URL(`../../../target/browser/${isFirefox ? 'firefox' : ''}`, import.meta.url),
);

export const DESK = { width: 1280, height: 900 };
export const PHONE = { width: 390, height: 844 };
/** A text that sets `window.hacked` if a page takes it for HTML. */
export const HOSTILE = '<img src=x onerror="window.hacked = 1"><script>window.hacked = 1</script>';

let browser;
before(async () => {
  mkdirSync(SHOTS, { recursive: true });
  browser = await launchBrowser();
});
after(() => browser?.close());

export class Tab {
  /** The paths that the page has requested. */
  requests = [];
  /** Errors of its scripts, violations of the content policy, and requests to other sites. */
  #faults = [];

  /**
   * Opens the page of a node in a new window, and waits until its header shows `state`. At the end
   * of the test `t` the page must have no faults. With `beside`, the window shares the connections of
   * that tab. `media` has media features, which only Chromium can emulate.
   */
  static async open(t, node, hash, { size = DESK, state = /^live$/, media, beside } = {}) {
    if (state.test('live'))
      await until('it is ready', async () => (await ask(node, 'ready')).ready);

    const context = beside?.page.browserContext() ?? (await browser.createBrowserContext());
    const tab = new Tab(await context.newPage({ type: 'window' }), node);
    t.after(() => tab.close());

    await tab.page.setViewport(size);
    if (media) await tab.emulate(media);
    if (node.token) await tab.sendToken(node.token);
    await tab.page.goto(`${node.url}#${hash}`);
    await tab.shows('#feed', state);
    return tab;
  }

  constructor(page, node) {
    this.page = page;
    page.on('pageerror', (error) => this.#faults.push(error.stack));

    // A browser logs each answer with an error status, and each failed connection.
    page.on('console', (message) => {
      if (!message.text().startsWith('Failed to load resource')) this.#faults.push(message.text());
    });
    page.on('request', (request) => {
      // Firefox loads its own font for bullets from a `data:` URL.
      const url = request.url();
      if (url.startsWith(node.url)) this.requests.push(url.slice(node.url.length));
      else if (!url.startsWith('data:font/')) this.#faults.push(`a request to ${url}`);
    });
  }

  async close() {
    if (this.page.isClosed()) return;
    const isHacked = await this.page.evaluate(() => 'hacked' in window);
    await this.page.close();

    assert.equal(isHacked, false);
    assert.deepEqual(this.#faults, []);
  }

  /** Sends this HTTP token with each request, as a browser does after its login dialog. */
  sendToken(token) {
    return this.page.setExtraHTTPHeaders({ Authorization: `Bearer ${token}` });
  }

  /** Sets the clock of the page ahead. */
  shiftClock(milliseconds) {
    return this.page.evaluate((shift) => {
      const now = Date.now;
      Date.now = () => now() + shift;
    }, milliseconds);
  }

  /** The text of the element that has the focus. */
  focused() {
    return this.page.evaluate(() => document.activeElement.innerText);
  }

  emulate(media) {
    return this.page.emulateMediaFeatures(
      Object.entries(media).map(([name, value]) => ({ name, value })),
    );
  }

  /** The texts of the elements that a selector finds, unless they are in a hidden view. */
  texts(selector) {
    // Each wait repeats this call, and `$$eval` would take several requests for each element.
    const read = (all) =>
      [...document.querySelectorAll(all)]
        .filter((one) => one.checkVisibility())
        .map((one) => one.innerText ?? one.textContent);
    return this.page.evaluate(read, selector);
  }

  /** Waits until `holds` accepts the texts of a selector, and returns them. */
  async until(selector, holds, patience) {
    let texts;
    const look = async () => {
      texts = await this.texts(selector);
      return holds(texts);
    };
    await until(selector, look, patience).catch(({ message }) => {
      assert.fail(
        `${message}, which shows ${JSON.stringify(texts)?.slice(0, 2000)}\n${this.#faults}`,
      );
    });
    return texts;
  }

  /** Waits until an element has a text, or matches a regular expression. */
  shows(selector, wanted, patience) {
    const matches = (text) =>
      wanted instanceof RegExp ? wanted.test(text) : text.includes(wanted);
    return this.until(selector, (texts) => texts.some(matches), patience);
  }

  /** Waits until the elements have exactly these texts. */
  lists(selector, wanted) {
    return this.until(selector, (texts) => JSON.stringify(texts) === JSON.stringify(wanted));
  }

  /** Waits for the first visible element that has a text. */
  async find(selector, text = '') {
    await this.shows(selector, text);
    const first = (all, text) =>
      [...document.querySelectorAll(all)].find(
        (one) => one.checkVisibility() && one.innerText.includes(text),
      );
    return this.page.evaluateHandle(first, selector, text);
  }

  async click(selector, text, options) {
    const element = await this.find(selector, text);
    await element.click(options);
  }

  /** Replaces the text of a field, as a paste does. */
  fill(selector, text) {
    const paste = (field, text) => {
      field.focus();
      field.value = text;
      field.dispatchEvent(new Event('input', { bubbles: true }));
    };
    return this.page.$eval(selector, paste, text);
  }

  /** Whether an element is wholly in the window, and nothing covers it. */
  async isInView(selector, text) {
    const element = await this.find(selector, text);
    return element.evaluate((one) => {
      const { left, top, bottom, width } = one.getBoundingClientRect();
      const isHit = (y) => one.contains(document.elementFromPoint(left + width / 2, y));
      return isHit(top + 2) && isHit(bottom - 2);
    });
  }

  /** Waits until the page has requested a path this many more times. */
  async polls(path, times) {
    const count = () => this.requests.filter((request) => request.startsWith(path)).length;
    const wanted = count() + times;
    await until(`the page requests ${path}`, () => count() >= wanted);
  }

  /** Opens another tab in front of this one. Returns a function that closes it again. */
  async hide() {
    // Firefox opens a tab in the window that has the focus.
    await this.page.bringToFront();
    const front = await this.page.browserContext().newPage();
    await front.bringToFront();
    await until('the tab is hidden', () => this.page.evaluate(() => document.hidden));

    return async () => {
      await front.close();
      await this.page.bringToFront();
      await until('the tab is visible', () => this.page.evaluate(() => !document.hidden));
    };
  }

  shot(name, options) {
    return this.page.screenshot({ path: join(SHOTS, `${name}.png`), ...options });
  }

  async assertFitsWidth(what) {
    const excess = await this.page.evaluate(
      () => document.documentElement.scrollWidth - innerWidth,
    );
    assert.ok(excess <= 0, `${what} is ${excess} pixels too wide`);
  }

  /** Takes a screenshot, and checks the width of the view and the rules of accessibility. */
  async inspect(name) {
    await this.shot(name);
    await this.assertFitsWidth(name);

    // The page's content policy would block axe as a script of the page.
    if (!(await this.page.evaluate(() => 'axe' in window))) await this.page.evaluate(`${AXE}; 0`);
    const violations = await this.page.evaluate(async () => {
      const { violations } = await window.axe.run({ resultTypes: ['violations'] });
      return violations.map(
        ({ id, nodes }) => `${id}: ${nodes.slice(0, 3).map(({ html }) => html)}`,
      );
    });
    assert.deepEqual(violations, [], name);
  }

  /** Waits until the graph stands still, and returns its members and links. */
  graph() {
    const read = async () => {
      const { graph } = await import('/dashboard/overlay.js');
      const { dots, lines, heat } = graph.layout;
      const members = dots.map(({ item }) => `${item.id} ${item.status}`).sort();
      const links = lines.map(({ a, b }) => [a.item.id, b.item.id].sort().join()).sort();
      const loose = dots.filter(({ degree }) => degree === 0).length;
      return heat === 0 && dots.length > 0 && { members, links, loose };
    };
    return until('the graph stands still', () => this.page.evaluate(read));
  }

  /** Waits until the graph has exactly these members, each as `ADDRESS STATUS`. */
  async draws(wanted) {
    let members;
    const look = async () => {
      ({ members } = await this.graph());
      return members.join() === wanted.toSorted().join();
    };
    await until('the members of the graph', look).catch(({ message }) => {
      assert.fail(`${message}, which has ${members}`);
    });
  }
}
