/** The client of the test protocol, through which the package reports facts. The cluster judges and words them. */
'use strict';

const { hasResponse, request } = require('./control.js');

/** @typedef {{ passed: boolean, report: string, notices: string[] }} Ending */

/** The timeout of a report, in milliseconds. It is shorter than the default timeout of a Jest hook. */
const REPORT_LIMIT = 4000;

/** The timeout of a test's end, in milliseconds. The cluster waits a while for the counts of a paused node. */
const END_LIMIT = 15_000;

/** A test between its `begin` and its `end`. */
class OpenTest {
  #number;
  /** @type {Promise<Ending | undefined> | undefined} */
  #ending;

  /**
   * @param {string} endpoint
   * @param {number} number
   */
  constructor(endpoint, number) {
    this.endpoint = endpoint;
    this.#number = number;
  }

  /**
   * @param {string} endpoint
   * @param {string} name
   * @param {string} from `initial`, `current` or a snapshot.
   */
  static async begin(endpoint, name, from) {
    const { test } = await request(endpoint, 'POST', 'test/begin', { body: { name, from, language: 'javascript' } });
    return new OpenTest(endpoint, test);
  }

  /** @param {'setup' | 'body' | 'invariants'} phase */
  async enter(phase) {
    await request(this.endpoint, 'POST', 'test/phase', { body: { test: this.#number, phase } });
  }

  /**
   * Reports an error, and returns its report.
   * @param {'failure' | 'may_fail' | 'caught' | 'invariant'} kind
   * @param {object} facts
   */
  error(kind, facts) {
    return fetchReport(this.endpoint, 'test/error', { ...facts, test: this.#number, kind });
  }

  /**
   * Ends the test. Further calls return the first one's result, which is undefined if the cluster has died.
   * @param {{ outcome?: string, invariants?: number, strict?: boolean, keeps_faults?: boolean }} facts
   */
  end(facts) {
    const body = { ...facts, test: this.#number, strict_option: '`strict: false`' };
    return (this.#ending ??= request(this.endpoint, 'POST', 'test/end', { body, timeout: END_LIMIT }).catch(unlessDead));
  }
}

/**
 * Throws the error of a request, unless the cluster has died. That has already failed each test that needed it.
 * @param {unknown} error
 * @returns {undefined}
 */
function unlessDead(error) {
  if (hasResponse(error)) throw error;
}

/**
 * Returns the text of a report, or else the reason why there is none. An error would hide the test's own error.
 * @param {string} endpoint
 * @param {'test/error' | 'diagnosis'} route
 * @param {object} body
 * @returns {Promise<string>}
 */
async function fetchReport(endpoint, route, body) {
  try {
    return (await request(endpoint, 'POST', route, { body, timeout: REPORT_LIMIT })).report;
  } catch (/** @type {any} */ error) {
    return `keyrum calls:\n  The calls and faults are not available: ${error.message}\n`;
  }
}

exports.OpenTest = OpenTest;
exports.fetchReport = fetchReport;
exports.unlessDead = unlessDead;
