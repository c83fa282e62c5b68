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
  const { cluster, printReport } = fixture(options, { beforeAll, beforeEach, afterAll });
  afterEach(async () => {
    if (hasFailed()) await printReport();
  });
  return cluster;
}

/** Returns whether the current test has failed. Hooks do not receive the result, so this reads jest-circus's state. */
function hasFailed() {
  const place = Object.getOwnPropertySymbols(globalThis).find((symbol) => symbol.description === 'JEST_STATE_SYMBOL');
  const state = place && /** @type {any} */ (globalThis)[place];
  return (state?.currentlyRunningTest?.errors.length ?? 0) > 0;
}

module.exports = { useCluster };
