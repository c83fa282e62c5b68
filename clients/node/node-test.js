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
  const { cluster, printReport } = fixture(options, { beforeAll: before, beforeEach, afterAll: after });
  afterEach(async (context) => {
    // Node.js 18 does not expose the test's error.
    if ('error' in context && context.error) await printReport();
  });
  return cluster;
}

module.exports = { useCluster };
