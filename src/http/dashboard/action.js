// A change that the user requests with a button.

import { Refusal } from './api.js';
import { el } from './dom.js';
import { draw } from './state.js';

/** Runs one request at a time, so a double click acts once. Keeps the error of the last one. */
export class Action {
  isBusy = false;
  /** @type {{ subject: string, text: string } | undefined} */
  #error;

  /**
   * @param {string} subject Identifies what is changed, such as a key.
   * @param {() => Promise<void>} work
   */
  async run(subject, work) {
    if (this.isBusy) return;
    this.isBusy = true;
    this.#error = undefined;
    draw();

    try {
      await work();
    } catch (error) {
      const unanswered =
        'The peer did not respond. Check whether the action took effect before you retry.';
      this.#error = { subject, text: error instanceof Refusal ? error.message : unanswered };
    }

    this.isBusy = false;
    draw();
  }

  /**
   * Forgets the error if the user has moved on to another subject.
   * @param {string} subject
   */
  moveTo(subject) {
    if (this.#error?.subject !== subject) this.#error = undefined;
  }

  /**
   * The error to show with a subject.
   * @param {string} subject
   */
  errorOf(subject) {
    if (this.#error?.subject !== subject) return undefined;
    return el('p', { class: 'no', role: 'alert' }, this.#error.text);
  }
}
