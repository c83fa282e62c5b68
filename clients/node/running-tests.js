/** Checks the invariants of a fixture's tests, and tells the explorer when each test ran and why it failed. */
'use strict';

const { performance } = process.getBuiltinModule('node:perf_hooks');
const { inspect } = process.getBuiltinModule('node:util');

const { latestChild } = require('./children.js');
const { request } = require('./control.js');
const { KeyrumError } = require('./errors.js');
const { examinesCaughtError } = require('./examination.js');
const { failedCalls } = require('./failed-calls.js');
const { watchRejections } = require('./rejections.js');
const { failedAssertion, hasRaised, judge } = require('./verdict.js');

/**
 * A framework's view of a test. `errors` is missing if the framework does not expose them. `runnerFile` is the file
 * that calls the test's function, if its name is not fixed. `isInverted` marks a test that passes by failing.
 * @typedef {{ name: string, errors?: () => any[], runnerFile?: string, isInverted?: boolean }} TestInfo
 */

/** The property that marks an error from `mayFail`. It is enumerable, because Vitest reports only a copy. */
const ACCEPTABLE = 'keyrumMayFail';

/** The failed calls whose error has reached a test. */
const reached = new WeakSet();

/** The running tests of one cluster. */
class RunningTests {
  #explorer;
  #setup;
  /** @type {{ invariants: (() => unknown)[], isConcurrent: boolean }[]} */
  #running = [];
  #acceptedCount = 0;
  /** When the outermost running test began. */
  #startedAt = 0;
  /** Returns the errors of the hooks that ran after the previous test had ended. */
  #lateErrors = () => /** @type {any[]} */ ([]);

  /**
   * @param {() => string | undefined} explorer Returns the explorer's endpoint.
   * @param {(callback: () => Promise<void>) => Promise<void>} setup Runs a callback whose calls get no faults.
   */
  constructor(explorer, setup) {
    this.#explorer = explorer;
    this.#setup = setup;
  }

  /** Whether several tests may be running. */
  get isConcurrent() {
    return this.#running.some(({ isConcurrent }) => isConcurrent);
  }

  /**
   * Begins a test, and returns the function that ends it. That function fails if an invariant does not hold.
   * @param {TestInfo} info
   * @param {boolean} isConcurrent
   */
  async begin({ name, errors, runnerFile }, isConcurrent) {
    await this.reportLateErrors();
    const test = { invariants: [], isConcurrent };
    const [firstCall, acceptedCount] = [failedCalls.length, this.#acceptedCount];
    this.#running.push(test);
    if (errors) await this.#notify('test', { event: 'start' });
    if (this.#running[0] === test) this.#startedAt = performance.now();
    const stopWatching = errors && this.#explorer() ? watchRejections(runnerFile, markReached) : undefined;
    return async () => {
      stopWatching?.();
      this.#running = this.#running.filter((other) => other !== test);
      if (errors && this.#explorer()) {
        await this.#notify('test', { event: 'end', name, invariants: test.invariants.length });
        const [failures, calls] = [[...errors()], failedCalls.slice(firstCall)];
        // The test may have caught every error, or an acceptable one, and passed.
        const hasCaught = calls.length > 0 && calls.every((call) => reached.has(call));
        const hasPassed = hasCaught && failures.length === 0;
        if (hasPassed || this.#acceptedCount > acceptedCount) await this.#notify('failure', { kind: 'safe' });
        // A child whose start was not seen counts as started after all calls.
        const childAt = latestChild.startedAt > this.#startedAt ? latestChild.startedAt : performance.now();
        for (const failure of failures) {
          const isAccepted = Boolean(failure?.[ACCEPTABLE]) || (hasCaught && examinesCaughtError(failure, calls[0]));
          const kind = judge(failure, calls, isAccepted);
          await this.#notify('failure', {
            kind,
            ...(kind === 'violation' && { invariant: `an assertion in ${name}` }),
            ...(kind === 'child-failed' && { started_ms: Math.floor(childAt - this.#startedAt) }),
          });
          if (kind !== 'safe' && kind !== 'violation') await this.#notify('assertion', failedAssertion(failure));
        }
        this.#lateErrors = () => errors().slice(failures.length);
      }
      if (test.invariants.length > 0) await this.#setup(() => this.#check(test.invariants, name));
    };
  }

  /** Reports a failed assertion in an `afterEach` hook. A KMS error in a cleanup says nothing about the test. */
  async reportLateErrors() {
    const errors = this.#lateErrors();
    this.#lateErrors = () => [];
    for (const failure of errors.filter((error) => !error?.$metadata)) {
      await this.#notify('failure', { kind: 'unclear' });
      await this.#notify('assertion', failedAssertion(failure));
    }
  }

  /** @param {() => unknown} condition */
  addInvariant(condition) {
    if (typeof condition !== 'function') throw new TypeError('an invariant must be a function: pass `() => CONDITION`');
    const test = this.#running.at(-1);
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
    const accept = (/** @type {unknown} */ error) => {
      if (this.#explorer()) Reflect.set(Object(error), ACCEPTABLE, true);
      this.#acceptedCount += 1;
      throw error;
    };
    try {
      const result = callback();
      return result && 'then' in Object(result) ? result.then(undefined, accept) : result;
    } catch (error) {
      return accept(error);
    }
  }

  /**
   * @param {(() => unknown)[]} invariants
   * @param {string} testName
   */
  async #check(invariants, testName) {
    await this.#notify('heal');
    const errors = [];
    for (const condition of invariants) {
      const name = condition.name || 'the invariant';
      try {
        requireTrue(name, await condition());
      } catch (error) {
        errors.push(error);
        await this.#notify('failure', { kind: 'violation', invariant: `${name} in ${testName}` });
      }
    }
    if (errors.length > 0) throw errors[0];
  }

  /**
   * @param {string} route
   * @param {Record<string, any>} [body]
   */
  async #notify(route, body) {
    const endpoint = this.#explorer();
    if (endpoint) await request(endpoint, 'POST', `explore/${route}`, { body });
  }
}

/** Returns a function that marks the calls from now on which have raised an error. */
function markReached() {
  const first = failedCalls.length;
  return (/** @type {unknown} */ error) => {
    for (const call of failedCalls.slice(first)) if (hasRaised(call, error)) reached.add(call);
  };
}

/**
 * @param {string} name
 * @param {any} result
 */
function requireTrue(name, result) {
  if (result !== undefined && !result) throw new KeyrumError(`${name} returned ${inspect(result)}`);
  const isUndecided = Array.isArray(result)
    ? result.some((item) => typeof item === 'boolean' || item?.then)
    : /Generator|Iterator/.test(Object.prototype.toString.call(result));
  if (isUndecided) throw new TypeError(`${name} returned a collection, which is always true: use every()`);
}

exports.RunningTests = RunningTests;
