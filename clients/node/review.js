/**
 * Collects a cluster's *notices*: one line for each thing that may have let a test pass without testing anything, such
 * as a fault that affected nothing. The cluster decides what they are, and returns each line only once.
 */
'use strict';

const { request } = require('./control.js');
const { KeyrumError } = require('./errors.js');

/** The timeout of a review, in milliseconds. The cluster waits a while for the counts of a paused node. */
const REVIEW_LIMIT = 15_000;

const STRICT = 'Keyrum is strict, so this is a failure. Correct the test, or use `strict: false` or KEYRUM_STRICT=0.';

/**
 * The reviews of the running clusters, for a process that ends without stopping them.
 * @type {Set<Review>}
 */
const unfinished = new Set();

class Review {
  /** Whether a fixture takes the notices, which therefore outlast a stop of the cluster. */
  hasFixture = false;
  /** @type {string | undefined} */
  #endpoint;
  /** @type {string[]} */
  #notices = [];

  /** @param {boolean} isStrict Whether a notice is a failure. */
  constructor(isStrict) {
    this.isStrict = isStrict;
  }

  /**
   * Begins to collect the notices of a cluster. The explorer's cluster is never reviewed.
   * @param {string} endpoint
   */
  open(endpoint) {
    this.#endpoint = endpoint;
    if (unfinished.size === 0) process.once('beforeExit', concludeAll);
    unfinished.add(this);
  }

  /** Collects the last notices of a cluster that is about to stop. */
  async close() {
    const collecting = this.collect();
    this.#endpoint = undefined;
    unfinished.delete(this);
    if (unfinished.size === 0) process.off('beforeExit', concludeAll);
    await collecting;
  }

  /** @param {boolean} [endedOnly] Leaves the active faults to a later review. */
  async collect(endedOnly = false) {
    if (!this.#endpoint) return;
    const options = { body: endedOnly ? { ended_only: true } : {}, timeout: REVIEW_LIMIT };
    // A dead cluster has already failed the test.
    const { notices = [] } = await request(this.#endpoint, 'POST', 'review', options).catch(() => ({}));
    this.#notices.push(...notices);
  }

  /** @param {{ notices?: string[] }} response The response to a reset or a restore. */
  add({ notices = [] }) {
    if (this.#endpoint) this.#notices.push(...notices);
  }

  /** Returns the notices that have been collected since the last call. */
  take() {
    return this.#notices.splice(0);
  }

  /**
   * Prints notices, or fails with them if the review is strict.
   * @param {string[]} notices
   */
  conclude(notices) {
    if (this.isStrict && notices.length > 0) throw new KeyrumError([...notices, STRICT].join('\n'));
    printNotices(notices);
  }
}

/** @param {string[]} notices */
function printNotices(notices) {
  for (const notice of notices) process.stderr.write(`keyrum: ${notice}\n`);
}

async function concludeAll() {
  for (const review of [...unfinished]) {
    await review.close();
    try {
      review.conclude(review.take());
    } catch (error) {
      printNotices(/** @type {Error} */ (error).message.split('\n'));
      process.exitCode ||= 1;
    }
  }
}

exports.Review = Review;
exports.printNotices = printNotices;
