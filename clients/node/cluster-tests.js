/**
 * The tests of one cluster, and their *notices*: one line for each thing that may have let a test pass without testing
 * anything, such as a fault that affected nothing. A cluster without a fixture is one test, from its start to its stop.
 */
'use strict';

const { KeyrumError } = require('./errors.js');
const { OpenTest, unlessDead } = require('./protocol.js');
const { RunningTest } = require('./running-test.js');

/** @import { Ending } from './protocol.js' */
/** @import { Host, TestInfo } from './running-test.js' */

/**
 * The running clusters without a fixture, for a process that ends without stopping them.
 * @type {Set<ClusterTests>}
 */
const unfinished = new Set();

/**
 * The running tests of all clusters. Under the explorer, nested fixtures have the same endpoint.
 * @type {Set<RunningTest>}
 */
const allRunning = new Set();

class ClusterTests {
  hasFixture = false;
  /** Whether the active faults of a test stay for the next. */
  keepsFaults = false;
  #host;
  #strict;
  /** @type {string | undefined} */
  #endpoint;
  /** @type {OpenTest | undefined} */
  #lifetime;
  /** @type {RunningTest[]} */
  #running = [];
  /**
   * The reports of the notices that are failures, but have failed no test.
   * @type {string[]}
   */
  #postponed = [];

  /**
   * @param {Host} host
   * @param {boolean | undefined} strict
   */
  constructor(host, strict) {
    this.#host = host;
    this.#strict = strict;
  }

  /** Whether several tests may be running. */
  get isConcurrent() {
    return this.#running.some(({ isConcurrent }) => isConcurrent);
  }

  /** Whether another fixture has a running test on this cluster, so that `begin` cannot reset it. */
  get isNested() {
    return allRunning.values().some((test) => test.open.endpoint === this.#endpoint && !this.#running.includes(test));
  }

  /** @param {string} endpoint The endpoint of the cluster, which has just started. */
  async open(endpoint) {
    this.#endpoint = endpoint;
    // To the explorer, a program without a fixture reports no tests.
    if (this.hasFixture || this.#host.isExplored()) return;
    this.#lifetime = await OpenTest.begin(endpoint, '', 'current');
    if (unfinished.size === 0) process.once('beforeExit', concludeUnfinished);
    unfinished.add(this);
  }

  /** Collects the last notices of a cluster that is about to stop. Further calls do nothing. */
  async close() {
    const [endpoint, lifetime, strict] = [this.#endpoint, this.#lifetime, this.#strict];
    this.#endpoint = this.#lifetime = undefined;
    unfinished.delete(this);
    if (unfinished.size === 0) process.off('beforeExit', concludeUnfinished);
    if (!endpoint || this.#host.isExplored()) return;

    // A test that stops its cluster gets these notices when it ends.
    if (this.#running.length > 0) return void (await Promise.all(this.#running.map(({ open }) => open.end({ strict }))));
    const last = lifetime ?? (await OpenTest.begin(endpoint, '', 'current').catch(unlessDead));
    this.#postpone(await last?.end({ strict }), '');
  }

  /** Fails with the notices that are failures, but have failed no test. */
  conclude() {
    const reports = this.#postponed.splice(0);
    if (reports.length > 0) throw new KeyrumError(reports.join('\n'));
  }

  /**
   * @param {TestInfo} info
   * @param {string} from `initial`, `current` or a snapshot.
   * @param {boolean} isConcurrent
   */
  async begin(info, from, isConcurrent) {
    if (!this.#endpoint) throw new KeyrumError('the cluster has stopped: call `await cluster.start()` before a subtest');
    const open = await OpenTest.begin(this.#endpoint, info.name, from);
    // The outer fixture reports the same errors.
    const test = new RunningTest(open, this.isNested ? { ...info, errors: () => [] } : info, isConcurrent, this.#host);
    this.#running.push(test);
    allRunning.add(test);
    return test;
  }

  /**
   * Ends a test after its clean-up, and fails for its notices if the cluster is strict. Further calls do nothing.
   * @param {RunningTest} test
   * @param {boolean} isSkipped
   */
  async end(test, isSkipped) {
    const ending = await this.#end(test, isSkipped);
    // An error would pass an inverted test, and a framework may ignore that of a skipped one.
    if (ending?.passed === false && !test.info.isInverted && !isSkipped) throw new KeyrumError(ending.report.trim());
    this.#postpone(ending, test.info.name);
  }

  /** Ends the tests that the framework has left open, because another hook has failed. */
  async endAbandoned() {
    for (const test of this.#running.toReversed()) {
      await test.endBody().catch(() => {});
      this.#postpone(await this.#end(test, false), test.info.name);
    }
  }

  /**
   * @param {RunningTest} test
   * @param {boolean} isSkipped
   */
  async #end(test, isSkipped) {
    if (!allRunning.delete(test)) return undefined;
    this.#running = this.#running.filter((other) => other !== test);
    return test.end({ isSkipped, strict: this.#strict, keepsFaults: this.keepsFaults });
  }

  /**
   * Prints a test's notices, or keeps them for `conclude` if they are a failure.
   * @param {Ending | undefined} ending
   * @param {string} name
   */
  #postpone(ending, name) {
    const prefix = name && `${name}: `;
    if (ending?.passed === false) this.#postponed.push(`${name && `${name}:\n`}${ending.report.trim()}`);
    else for (const notice of ending?.notices ?? []) process.stderr.write(`keyrum: ${prefix}${notice}\n`);
  }

  /** @param {() => unknown} condition */
  addInvariant(condition) {
    if (typeof condition !== 'function') throw new TypeError('an invariant must be a function: pass `() => CONDITION`');
    const test = this.#running.findLast(({ hasBodyEnded }) => !hasBodyEnded);
    if (!test || this.isConcurrent) {
      throw new KeyrumError(
        'an invariant belongs to one test of useCluster: state it in a test that is not concurrent, or in a ' +
          '`beforeEach` hook that follows useCluster',
      );
    }
    test.invariants.push(condition);
  }

  /**
   * Runs a callback, and marks its error as acceptable. A synchronous callback needs no `await`.
   * @param {() => any} callback
   */
  mayFail(callback) {
    const test = this.#running.at(-1);
    const accept = (/** @type {unknown} */ error) => {
      test?.accept(error);
      throw error;
    };
    try {
      const result = callback();
      return result && 'then' in Object(result) ? result.then(undefined, accept) : result;
    } catch (error) {
      return accept(error);
    }
  }
}

async function concludeUnfinished() {
  for (const tests of [...unfinished]) {
    try {
      await tests.close();
      tests.conclude();
    } catch (/** @type {any} */ error) {
      process.stderr.write(`${error.message}\n`);
      process.exitCode ||= 1;
    }
  }
}

exports.ClusterTests = ClusterTests;
