/** One test of a fixture: checks its invariants, and reports its phases, errors and outcome. */
'use strict';

const { performance } = process.getBuiltinModule('node:perf_hooks');
const { inspect } = process.getBuiltinModule('node:util');

const { caughtFacts, chainFacts, failureFacts, keepRejectedError, membersOf, requestErrors } = require('./error-facts.js');
const { KeyrumError } = require('./errors.js');
const { watchRejections } = require('./rejections.js');

/** @import { OpenTest } from './protocol.js' */

/**
 * A framework's view of a test.
 * @typedef {object} TestInfo
 * @property {string} name
 * @property {() => any[]} errors Returns the errors of this attempt so far.
 * @property {string} [runnerFile] The file that calls the test's function, if its name is not fixed.
 * @property {boolean} [isInverted] Whether the test is expected to fail.
 */

/**
 * What a test needs of its cluster.
 * @typedef {object} Host
 * @property {() => boolean} isExplored
 * @property {(errors: unknown[]) => number[]} interruptedBy Returns the faults whose scopes the errors have left.
 * @property {() => string} describeProcess Returns the last sections of a report.
 */

/** The property that marks an error from `mayFail`. It is enumerable, because Vitest reports only a copy. */
const ACCEPTABLE = 'keyrumMayFail';

/**
 * The errors that have reached a test's own code, with the time. Tests that overlap see the same ones.
 * @type {WeakMap<object, number>}
 */
const caughtAt = new WeakMap();

class RunningTest {
  /** @type {(() => unknown)[]} */
  invariants = [];
  #host;
  /**
   * The errors that the test has handled or accepted, oldest first. They wait for the body's end, so as not to delay it.
   * @type {{ kind: 'caught' | 'may_fail', facts: object, at: number }[]}
   */
  #handled = [];
  #stopWatching;
  #hasBodyEnded = false;
  /** How many of the framework's errors have been reported. */
  #reportedCount = 0;
  #hasFailed = false;
  #hasViolation = false;
  #report = '';

  /**
   * @param {OpenTest} open
   * @param {TestInfo} info
   * @param {boolean} isConcurrent
   * @param {Host} host
   */
  constructor(open, info, isConcurrent, host) {
    this.open = open;
    this.info = info;
    this.isConcurrent = isConcurrent;
    this.#host = host;
    if (host.isExplored()) this.#stopWatching = watchRejections(info.runnerFile, this.#noteCaught.bind(this));
  }

  /** Whether the test is past its body. */
  get hasBodyEnded() {
    return this.#hasBodyEnded;
  }

  /**
   * @param {unknown} error
   * @param {unknown} previous
   */
  #noteCaught(error, previous) {
    if (caughtAt.has(Object(error))) return;
    keepRejectedError(error, previous);
    // The explorer would take an error that wraps a caught one for the error of a further request.
    const causes = requestErrors([error]);
    const isKnown = causes.length > 0 && causes.every((cause) => caughtAt.has(cause));

    const at = performance.now();
    for (const each of [Object(error), ...causes]) caughtAt.set(each, at);
    if (!isKnown) this.#handled.push({ kind: 'caught', facts: caughtFacts(error), at });
  }

  /**
   * Notes an error that leaves a `mayFail` block.
   * @param {unknown} error
   */
  accept(error) {
    if (!this.#host.isExplored()) return;
    Reflect.set(Object(error), ACCEPTABLE, true);
    this.#handled.push({ kind: 'may_fail', facts: failureFacts(error), at: performance.now() });
  }

  /** Reports the body's errors, and fails if an invariant does not hold. Further calls do nothing. */
  async endBody() {
    if (this.#hasBodyEnded) return;
    this.#hasBodyEnded = true;
    this.#stopWatching?.();

    const errors = this.#newErrors();
    const failures = this.info.isInverted ? [] : errors;
    this.#hasFailed = failures.length > 0;
    await this.#reportHandled();
    await this.#reportFailures(failures, false);
    await this.#checkInvariants();
  }

  /**
   * Reports the errors of the clean-up, prints the report of a failed test, and ends the test.
   * @param {{ isSkipped: boolean, strict: boolean | undefined, keepsFaults: boolean }} facts
   */
  async end({ isSkipped, strict, keepsFaults }) {
    await this.#reportHandled();
    // The framework has recorded a violation as a hook's error.
    const lateErrors = this.#hasViolation || this.info.isInverted ? [] : this.#newErrors();
    await this.#reportFailures(lateErrors, true);
    if (!this.info.isInverted) process.stderr.write(this.#report);

    const hasFailed = this.#hasFailed || this.#hasViolation;
    const outcome = hasFailed ? 'failed' : isSkipped ? 'skipped' : 'passed';
    const ending = await this.open.end({ outcome, invariants: this.invariants.length, strict, keeps_faults: keepsFaults });
    // The framework already has the error of a failed test.
    return ending && { ...ending, passed: ending.passed || hasFailed || lateErrors.length > 0 };
  }

  #newErrors() {
    const errors = this.info.errors().slice(this.#reportedCount);
    this.#reportedCount += errors.length;
    return errors;
  }

  async #reportHandled() {
    for (const { kind, facts, at } of this.#handled.splice(0)) await this.open.error(kind, { ...facts, age_ms: ageOf(at) });
  }

  /**
   * @param {any[]} errors
   * @param {boolean} cleanup
   */
  async #reportFailures(errors, cleanup) {
    if (errors.length === 0) return;
    // The explorer judges each error by itself, whereas one report explains them all.
    if (!this.#host.isExplored()) return this.#reportError('failure', errors, { cleanup });
    for (const error of errors) {
      const kind = error?.[ACCEPTABLE] ? 'may_fail' : 'failure';
      const age = ageOf(caughtAt.get(error));
      for (const member of membersOf(error)) await this.#reportError(kind, [member], { cleanup, age_ms: age });
    }
  }

  /**
   * @param {'failure' | 'may_fail' | 'invariant'} kind
   * @param {unknown[]} errors
   * @param {object} more
   */
  async #reportError(kind, errors, more) {
    const facts = { ...failureFacts(errors[0]), ...chainFacts(errors), faults: this.#host.interruptedBy(errors) };
    const report = await this.open.error(kind, { ...facts, ...more });
    this.#report ||= report + this.#host.describeProcess();
  }

  async #checkInvariants() {
    if (this.invariants.length > 0 && this.#host.isExplored()) await this.open.enter('invariants');
    const violations = [];
    for (const condition of this.invariants) {
      const name = condition.name || 'the invariant';
      try {
        requireTrue(name, await condition());
      } catch (error) {
        violations.push(error);
        await this.#reportError('invariant', [error], { invariant: `${name} in ${this.info.name}` });
      }
    }
    this.#hasViolation = violations.length > 0;
    if (this.#hasViolation) throw violations[0];
  }
}

/**
 * Returns the whole milliseconds since a time on the clock of `performance`, which a framework's fake timers spare.
 * @param {number} [time]
 */
function ageOf(time = performance.now()) {
  return Math.floor(performance.now() - time);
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

exports.RunningTest = RunningTest;
