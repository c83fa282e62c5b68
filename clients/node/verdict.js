/**
 * Decides what a test's failure under a fault means, from the errors and values of the run.
 *
 * 1. It is harm if an assertion has found the plaintext of a failed call.
 * 2. It is safe if the error reached the test, as itself or as the application's own exception. The test may then
 *    fail while it examines that exception.
 * 3. Otherwise the application has caught the error. That is unclear, unless the failure came from `mayFail`.
 *
 * The explorer decides the kinds for which it needs the calls or the invariants: `later-error`, `child-failed` and
 * `error-status`. `_verdict.py` in the Python package implements the same rule.
 */
'use strict';

const { inspect, stripVTControlCharacters } = process.getBuiltinModule('node:util');

const { framesOf } = require('./failed-calls.js');

/** @import { FailedCall, Frame } from './failed-calls.js' */

/** A shorter text occurs in other data by chance. */
const TEXT_LENGTH_MIN = 4;

/** How many lines of a failure's message are reported, and how many characters of each. */
const MESSAGE_LINES_MAX = 20;
const LINE_CHARACTERS_MAX = 1000;

/** The messages with which the assertion libraries report a rejection that the test did not expect. */
const REJECTION = /promise rejected|\.rejects\.|to throw error|unwanted (rejection|exception)/;

/** The files that the test runners take as tests by default. */
const TEST_FILE = /[._-](test|spec)\.[cm]?[jt]sx?$|\/(test|__tests__)\/[^/]+$/;

/**
 * @param {any} failure
 * @param {FailedCall[]} calls The failed calls of the test, oldest first.
 * @param {boolean} isAccepted Whether the failure came from `mayFail`, or from examining a caught error.
 * @returns {'violation' | 'safe' | 'later-error' | 'child-failed' | 'error-status' | 'unclear'}
 */
function judge(failure, calls, isAccepted) {
  if (isAssertion(failure) && calls.some((call) => findsPlaintext(failure, call))) return 'violation';
  if (isAccepted) return 'safe';
  // The calls of a bundled SDK are not recorded.
  if (calls.length === 0 && causes(failure).some((error) => error.$metadata)) return 'safe';
  if (calls.length === 0 && messageOf(failure).startsWith('Command failed: ')) return 'child-failed';
  const raised = calls.filter((call) => hasRaised(call, failure));
  if (raised.length === 0) return isErrorStatus(failure) ? 'error-status' : 'unclear';
  const isFirst = (/** @type {FailedCall} */ call) =>
    call === calls[0] || call.stacks.some((stack) => isBelowSameCall(calls[0], stack));
  return raised.some(isFirst) ? 'safe' : 'later-error';
}

/** @param {any} error */
function isAssertion(error) {
  return /AssertionError/.test(error?.name) || 'matcherResult' in Object(error);
}

/** @param {any} error */
function messageOf(error) {
  return stripVTControlCharacters(String(error?.message ?? error));
}

/**
 * Returns an error and the errors that it carries.
 * @param {any} error
 * @returns {any[]}
 */
function causes(error) {
  const found = new Set([error]);
  for (const each of found) [each?.cause, each?.actual, each?.errors].flat().forEach((inner) => found.add(inner));
  return [...found].filter((each) => each?.stack || each?.$metadata);
}

/**
 * Returns whether a failure is a call's error, or came out of a function below the test that had made the call.
 * @param {FailedCall} call
 * @param {any} failure
 */
function hasRaised(call, failure) {
  if (causes(failure).some((error) => error.$metadata?.keyrumCall === call.id)) return true;
  if (REJECTION.test(messageOf(failure))) {
    const lines = call.stacks.map((stack) => stack.at(-1)?.line);
    const isAtCall = framesOf(failure).some(({ line }) => lines.includes(line));
    return isAtCall || messageOf(failure).includes(call.error.message);
  }
  return causes(failure).some((error) => !isAssertion(error) && isBelowSameCall(call, framesOf(error)));
}

/**
 * Returns whether a stack belongs to the call from the test into the application that has made a failed call.
 * @param {FailedCall} call
 * @param {Frame[]} stack
 */
function isBelowSameCall({ stacks }, stack) {
  const outermost = stack.at(-1);
  if (!outermost || hasHelperContinued(stacks.flat(), stack)) return false;
  if (stacks.some((frames) => frames.at(-1)?.position === outermost.position)) return true;
  // A test that returns the application's promise is missing from the stack, which then ends in the application.
  const [name, testFile] = [outermost.name.split('.').at(-1), stacks[0].at(-1)?.file];
  const isNamed = Boolean(name) && name !== '<anonymous>';
  const innerLines = stacks.flatMap((frames) => frames.slice(0, -1)).map(({ line }) => line);
  return stacks
    .flat()
    .filter(({ file, line }) => file === outermost.file && innerLines.includes(line))
    .some((frame) => (isNamed ? frame.name.split('.').at(-1) === name : frame.file !== testFile));
}

/**
 * Returns whether a helper or callback in the test's file has got past its call into the application. They cannot be
 * told from an application that shares the file.
 * @param {Frame[]} callers The frames of the failed call.
 * @param {Frame[]} stack
 */
function hasHelperContinued(callers, stack) {
  const file = stack.at(-1)?.file ?? '';
  const inner = callers.find((frame) => !frame.file.includes('/node_modules/'));
  if (!TEST_FILE.test(file) || inner?.file === file) return false;
  return stack.some((frame) => frame.file === file && !callers.some(({ position }) => position === frame.position));
}

/**
 * Returns whether an assertion has compared the HTTP status of an error with one of success. 404 and 410 do not count,
 * because they report missing data, which the application may have lost.
 * @param {any} failure
 */
function isErrorStatus(failure) {
  const { actual, expected } = failure?.matcherResult ?? failure ?? {};
  const values = [actual, expected].filter((value) => ['number', 'string'].includes(typeof value));
  return isAssertion(failure) && /^2\d\d (?!404|410)[45]\d\d$/.test(values.sort().join(' '));
}

/**
 * Returns whether an assertion has failed because it found the plaintext that a call was meant to encrypt.
 * @param {any} failure
 * @param {FailedCall} call
 */
function findsPlaintext(failure, { plaintext }) {
  if (plaintext.length < TEXT_LENGTH_MIN) return false;
  const { operator, expected } = failure;
  const isText = typeof expected === 'string' || Buffer.isBuffer(expected);
  if (/^not/.test(operator) && isText && String(expected) === plaintext) return true;
  // Jest and Vitest report the forbidden value only in the message.
  const negations = [': not "', " not to contain '", " to not include '", " not to be '"];
  return negations.some((start) => messageOf(failure).includes(`${start}${plaintext}${start.at(-1)}`));
}

/**
 * Returns the place and the values of a failure, for the explorer's report.
 * @param {any} failure
 * @returns {{ location: string | null, output: string[] }}
 */
function failedAssertion(failure) {
  const lines = messageOf(failure).split('\n').filter((line) => line.trim()).slice(0, MESSAGE_LINES_MAX);
  // Vitest abbreviates the value in its message, and a custom message omits it.
  if (failure?.actual !== undefined) {
    const actual = typeof failure.actual === 'string' ? failure.actual : inspect(failure.actual);
    lines.push(`actual: ${actual.replace(/\s+/g, ' ')}`);
  }

  const output = lines.map((line) => line.slice(0, LINE_CHARACTERS_MAX));
  return { location: framesOf(failure)[0]?.line ?? null, output };
}

module.exports = { failedAssertion, hasRaised, judge };
