/** The Keyrum fixture for Jest. */
'use strict';

const { fixture } = require('./fixture.js');

/**
 * Starts one Keyrum cluster for this test file, points AWS clients at it, and resets it before each test.
 * @param {import('./index.js').FixtureOptions} [options]
 * @returns {import('./index.js').Cluster}
 */
function useCluster(options) {
  // Jest provides its hooks as globals in each test file.
  const { afterAll, afterEach, beforeAll, beforeEach } = /** @type {any} */ (globalThis);
  // Jest would pass a `done` callback to a hook that has a parameter.
  const hooks = { beforeAll, afterAll, beforeEach: (/** @type {() => unknown} */ hook) => beforeEach(() => hook()) };
  // Jest runs no `beforeEach` hooks for concurrent tests, so search the enclosing block for them.
  const block = circusState()?.currentDescribeBlock;
  const { cluster, printReport } = fixture(options, hooks, () => (hasConcurrentTest(block) ? 'concurrent' : 'alone'));
  afterEach(async () => {
    if (circusState()?.currentlyRunningTest?.errors.length) await printReport();
  });
  return cluster;
}

/** Returns jest-circus's state, which has the tests and their results. Hooks receive neither. */
function circusState() {
  const key = Object.getOwnPropertySymbols(globalThis).find((symbol) => symbol.description === 'JEST_STATE_SYMBOL');
  return key && /** @type {any} */ (globalThis)[key];
}

/**
 * Returns whether a test, or any test of a `describe` block, is concurrent and not skipped.
 * @param {any} entry
 * @returns {boolean}
 */
function hasConcurrentTest(entry) {
  return entry?.mode !== 'skip' && Boolean(entry?.concurrent || entry?.children?.some(hasConcurrentTest));
}

module.exports = { useCluster };
