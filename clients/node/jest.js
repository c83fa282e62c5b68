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
  const classify = () => (hasConcurrentTest(circusState()?.currentlyRunningTest ?? block) ? 'concurrent' : 'alone');
  const { cluster, endTest, printReport } = fixture(options, hooks, classify, describeTest);
  afterEach(() => endTest());
  // Invariants must run before any hook cleans up, but Jest starts with the hooks of the innermost block.
  const hook = block?.hooks.at(-1);
  const runFirst = (/** @type {any} */ entry) => {
    entry?.hooks?.unshift(hook);
    entry?.children?.forEach(runFirst);
  };
  beforeAll(() => runFirst(block));
  afterEach(async () => {
    if (circusState()?.currentlyRunningTest?.errors.length) await printReport();
  });
  return cluster;
}

/** Describes the running test. jest-circus stores an error alone, or paired with the place of the test. */
function describeTest() {
  const test = circusState()?.currentlyRunningTest;
  const errors = () => test.errors.map((/** @type {unknown} */ error) => (Array.isArray(error) ? error[0] : error));
  const name = /** @type {any} */ (globalThis).expect.getState().currentTestName ?? '';
  return { name, errors: test && !test.concurrent ? errors : undefined };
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
