/**
 * Reads the facts of the test protocol's `error` request from an error.
 *
 * Jest and node:test report the error itself. Vitest reports a copy with all its properties, which is no `Error`, and
 * which has the printed forms of an assertion's operands.
 */
'use strict';

const path = process.getBuiltinModule('node:path');
const { inspect, stripVTControlCharacters } = process.getBuiltinModule('node:util');

/** How many request IDs to send, and how many failed requests to remember. */
const REQUESTS_MAX = 64;

/** How many characters of a failure's text to send. */
const MESSAGE_LENGTH_MAX = 4000;

/** The assertions of `node:assert` that fail for an unwanted or a different error, which they hold in `actual`. */
const REJECTING_OPERATORS = ['doesNotReject', 'doesNotThrow', 'ifError', 'rejects'];

/** The names that `node:assert`, Vitest and Jest give a test for equality. Vitest's also cover `toContain`. */
const EQUALITY = /^(==|strictEqual|deepEqual|deepStrictEqual|toBe|toEqual|toStrictEqual)$/;

/** How Vitest prints an operand that is no text: a constant, a regular expression or an asymmetric matcher. */
const PRINTED_VALUE = /^((true|false|null|undefined)$|\/.*\/\w*$|\w+(Containing|Matching)\b|[\w.]+<)/;

/** The first lines with which Jest and Vitest reject another error than the expected one. */
const MISMATCHES = [
  /^expect\(received\)\.(resolves\.|rejects\.(toThrow|toBeInstanceOf|toMatchObject|toEqual)\()/,
  /^expected .* to (throw error (including|matching)|be (an )?instance of|match object)|^expected a thrown error to be/,
];

/** A negation can look for a secret in the error, so it is no such mismatch. */
const NEGATION = /^expected .* (not to|to not) |Not(Containing|Matching)/;

/**
 * The latest failed requests, each with the line in which Jest would report its error.
 * @type {{ line: string, error: unknown }[]}
 */
const failures = [];

/**
 * Remembers the error of a request, because Jest's `resolves` keeps only its name and message.
 * @param {any} error
 */
function rememberFailure(error) {
  if (error?.$metadata) failures.push({ line: `\nRejected to value: [${error.name}: ${error.message}]`, error });
  if (failures.length > REQUESTS_MAX) failures.shift();
}

/**
 * Returns the errors of AWS requests among some errors, their causes and the members of their groups, outermost first.
 * @param {unknown[]} errors
 */
function requestErrors(errors) {
  /** @type {Set<any>} */
  const chain = new Set(errors);
  for (const error of chain) {
    const members = Array.isArray(error?.errors) ? error.errors : [];
    for (const inner of [error?.cause, rejectedError(error), ...members]) chain.add(inner);
  }
  // The AWS SDK adds `$metadata` to every request error.
  return [...chain].filter((error) => error?.$metadata);
}

/**
 * Returns the facts that link errors to AWS requests.
 * @param {unknown[]} errors
 * @returns {{ request_ids: string[], unanswered: boolean }}
 */
function chainFacts(errors) {
  const requests = requestErrors(errors).map((error) => error.$metadata);
  const ids = requests.map(({ requestId }) => requestId).filter((id) => typeof id === 'string');
  return {
    request_ids: [...new Set(ids)].slice(0, REQUESTS_MAX),
    unanswered: requests.some(({ requestId, httpStatusCode }) => !requestId && !httpStatusCode),
  };
}

/**
 * Returns the error for which an assertion has failed, because it expected no error or another one.
 * @param {any} assertion
 */
function rejectedError(assertion) {
  if (!REJECTING_OPERATORS.includes(assertion?.operator)) {
    return failures.findLast(({ line }) => messageOf(assertion).endsWith(line))?.error;
  }
  // Unlike a class, a validation function can test anything, such as that the message has no secret.
  const { actual, expected } = assertion;
  const isValidator = typeof expected === 'function' && !('message' in (expected.prototype ?? {}));
  return isValidator ? undefined : actual;
}

/**
 * Gives an assertion about a rejection that rejection as its cause, which Jest's error and Vitest's copy would lose.
 * @param {any} assertion
 * @param {unknown} previous The error with which the promise before the assertion's was rejected.
 */
function keepRejectedError(assertion, previous) {
  const message = messageOf(assertion);
  const isMismatch = MISMATCHES.some((start) => start.test(message));
  const rejected = isMismatch && !NEGATION.test(message + inspect(assertion.expected)) ? previous : rejectedError(assertion);
  if (rejected && !assertion.cause) Reflect.set(assertion, 'cause', rejected);
}

/**
 * Returns the facts about an error that fails a test.
 * @param {any} error
 */
function failureFacts(error) {
  // Vitest abbreviates the value in its message, and a custom message omits it.
  const actual = typeof error?.actual === 'string' ? error.actual : inspect(error?.actual);
  const value = error?.actual === undefined ? '' : `\nactual: ${actual.replace(/\s+/g, ' ')}`;
  const message = (messageOf(error).trim() + value).slice(0, MESSAGE_LENGTH_MAX);
  return { ...chainFacts([error]), compared: comparedBy(error), message, location: locationOf(error) };
}

/**
 * Returns the facts about an error that has reached a test's own code.
 * @param {any} error
 */
function caughtFacts(error) {
  const code = [error?.code, error?.name].find((value) => typeof value === 'string');
  return { ...chainFacts([error]), code, message: messageOf(error) };
}

/**
 * Returns the operands of a failed test for equality or containment, if both are plain values.
 * @param {any} error
 * @returns {(string | number)[]}
 */
function comparedBy(error) {
  const { actual, expected, operator, name, pass, showDiff } = error?.matcherResult ?? error ?? {};
  // Jest's `pass` is true for a negation, and Vitest shows no difference for an order.
  const isEquality = EQUALITY.test(operator ?? name) && !pass && showDiff !== false;
  const isPlain = (/** @type {unknown} */ value) =>
    typeof value === 'string' ? !PRINTED_VALUE.test(value) : Number.isSafeInteger(value);
  if (!isEquality || !isPlain(actual) || !isPlain(expected)) return [];
  return [actual, expected].map((value) => (/^\d{1,15}$/.test(value) ? Number(value) : value));
}

/**
 * Returns the innermost `FILE:LINE` of an error's stack that is in neither Node.js, a dependency nor this package.
 * @param {any} error
 */
function locationOf(error) {
  const frames = String(error?.stack).matchAll(/^\s+at (?:async )?(?:.*? \()?(?:file:\/\/)?((.+?):\d+):\d+\)?$/gm);
  return frames.find(([, , file]) => !/^node:|\/node_modules\//.test(file) && path.dirname(file) !== __dirname)?.[1];
}

/** @param {any} error */
function messageOf(error) {
  const text = error?.message ?? error;
  return stripVTControlCharacters(typeof text === 'string' ? text : inspect(text));
}

/**
 * Returns the members of an `AggregateError`, or else the error itself.
 * @param {any} error
 * @returns {unknown[]}
 */
function membersOf(error) {
  // A connection to a host with several addresses fails with a group too.
  const isGroup = error?.name === 'AggregateError' && error.errors?.length > 0 && !error.$metadata;
  return isGroup ? error.errors.flatMap(membersOf) : [error];
}

module.exports = { caughtFacts, chainFacts, failureFacts, keepRejectedError, membersOf, rememberFailure, requestErrors };
