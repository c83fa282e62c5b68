/** Gives each notice of a fixture's cluster the name of its test, and prints them once after all tests. */
'use strict';

const { printNotices } = require('./review.js');

/**
 * How a test has ended. An `inverted` one is expected to fail, so an error would make it pass.
 * @typedef {'passed' | 'failed' | 'skipped' | 'inverted'} Outcome
 */

class Summary {
  #review;
  #sharesFaults;
  /**
   * The names of the running tests that get their own review, by their hook's argument.
   * @type {Map<unknown, string>}
   */
  #running = new Map();
  /** The name for a notice that no test's own review has returned. */
  #occasion = 'before the first test';
  /** @type {string[]} */
  #lines = [];
  /** Whether a line belongs to no test that has failed. */
  #hasUnfailedLine = false;

  /**
   * @param {import('./review.js').Review} review
   * @param {boolean} sharesFaults Whether the active faults of a test stay for the next.
   */
  constructor(review, sharesFaults) {
    this.#review = review;
    this.#sharesFaults = sharesFaults;
    review.hasFixture = true;
  }

  /**
   * Begins a test whose cluster has been prepared.
   * @param {unknown} context
   * @param {string} name
   * @param {boolean} isConcurrent
   */
  begin(context, name, isConcurrent) {
    this.#addRemaining();
    // The cluster does not know which of several running tests has injected a fault.
    if (isConcurrent) this.#running.clear();
    else this.#running.set(context, name);
    this.#occasion = isConcurrent ? 'concurrent tests' : name;
  }

  /**
   * Collects a test's notices. In strict mode, they fail a test that has passed.
   * @param {unknown} context
   * @param {Outcome} outcome
   */
  async end(context, outcome) {
    const name = this.#running.get(context);
    if (name === undefined) return;
    this.#running.delete(context);

    await this.#review.collect(this.#sharesFaults);
    this.#occasion = this.#sharesFaults ? 'shared by the tests' : `after ${name}`;
    const notices = this.#review.take();
    if (outcome === 'skipped') return;

    this.#hasUnfailedLine ||= outcome === 'inverted' && notices.length > 0;
    if (outcome === 'passed' && this.#review.isStrict) this.#review.conclude(notices);
    else this.#lines.push(...notices.map((notice) => `${name}: ${notice}`));
  }

  /** Prints the summary of a cluster that has stopped. In strict mode, fails for a notice that has failed no test. */
  print() {
    this.#addRemaining();
    const lines = this.#lines.splice(0);
    if (this.#hasUnfailedLine) this.#review.conclude(lines);
    else printNotices(lines);
  }

  #addRemaining() {
    const notices = this.#review.take();
    this.#lines.push(...notices.map((notice) => `${this.#occasion}: ${notice}`));
    this.#hasUnfailedLine ||= notices.length > 0;
  }
}

exports.Summary = Summary;
