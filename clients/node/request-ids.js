/**
 * Finds the AWS requests whose errors have failed a test.
 *
 * Jest and node:test report the error itself. Vitest reports a copy with all its properties, which is no `Error`.
 */
'use strict';

const { stripVTControlCharacters } = process.getBuiltinModule('node:util');

/** How many request IDs to send, and how many failed requests to remember. */
const REQUESTS_MAX = 64;

/** The assertions of `node:assert` that fail for an error, which they hold in `actual`. */
const REJECTING_OPERATORS = ['doesNotReject', 'doesNotThrow', 'ifError'];

/**
 * The latest failed requests, each with the line in which Jest would report its error.
 * @type {{ line: string, requestId: string }[]}
 */
const failures = [];

/**
 * Remembers the error of a request, because Jest's `resolves` keeps only its name and message.
 * @param {any} error
 */
function rememberFailure(error) {
  const requestId = error?.$metadata?.requestId;
  if (requestId) failures.push({ line: `\nRejected to value: [${error.name}: ${error.message}]`, requestId });
  if (failures.length > REQUESTS_MAX) failures.shift();
}

/**
 * Returns the request IDs of some errors, of their causes and of the members of an `AggregateError`, outermost first.
 * @param {unknown[]} errors
 * @returns {string[]}
 */
function requestIds(errors) {
  /** @type {Set<any>} */
  const chain = new Set(errors);
  for (const error of chain) {
    const members = Array.isArray(error?.errors) ? error.errors : [];
    const unwanted = REJECTING_OPERATORS.includes(error?.operator) ? error.actual : undefined;
    for (const inner of [error?.cause, unwanted, ...members]) chain.add(inner);
  }

  const ids = [...chain].map((error) => error?.$metadata?.requestId ?? rejectedInJest(error));
  return [...new Set(ids.filter((id) => typeof id === 'string'))].slice(0, REQUESTS_MAX);
}

/**
 * Returns the ID of the latest request with the error for which `expect(promise).resolves` has failed in Jest.
 * @param {any} error
 */
function rejectedInJest(error) {
  const message = typeof error?.message === 'string' ? stripVTControlCharacters(error.message) : '';
  return failures.findLast(({ line }) => message.endsWith(line))?.requestId;
}

module.exports = { rememberFailure, requestIds };
