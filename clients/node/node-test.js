/** The Keyrum fixture for the Node.js test runner. */
'use strict';

const { after, afterEach, before, beforeEach } = require('node:test');

const { fixture } = require('./fixture.js');

/**
 * Starts one Keyrum cluster for this test file, points AWS clients at it, and resets it before each test.
 * @param {import('./index.js').FixtureOptions} [options]
 * @returns {import('./index.js').Cluster}
 */
function useCluster(options) {
  /** @type {Set<{ fullName?: string }>} */
  const running = new Set();
  // A subtest inherits the `beforeEach` hooks of its parent.
  const classify = (/** @type {any} */ test) => {
    if (!test) return 'alone';
    // Before Node.js 20.16, a subtest cannot be told from a concurrent test.
    const isInside = [...running].some(({ fullName }) => !fullName || test.fullName.startsWith(`${fullName} > `));
    if (running.size > 0) return isInside ? 'subtest' : 'concurrent';
    running.add(test);
    test.after(() => running.delete(test));
    return 'alone';
  };
  const { cluster, printReport } = fixture(options, { beforeAll: before, beforeEach, afterAll: after }, classify);
  afterEach(async (context) => {
    // Node.js 18 does not expose the test's error.
    if ('error' in context && context.error) await printReport();
  });
  return cluster;
}

module.exports = { useCluster };
