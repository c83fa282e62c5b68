/** The Keyrum fixture for the Node.js test runner. */
'use strict';

const { after, afterEach, beforeEach } = require('node:test');

const { fixture } = require('./fixture.js');

/**
 * Starts one Keyrum cluster for this test file, and resets it before each test.
 * @param {import('./index.js').Options} [options]
 * @returns {import('./index.js').Cluster}
 */
function useCluster(options) {
  const { cluster, tellOfFailure } = fixture(options, { beforeEach, afterAll: after });
  afterEach((context) => {
    // Node.js 18 does not expose the test's error.
    if ('error' in context && context.error) tellOfFailure();
  });
  return cluster;
}

module.exports = { useCluster };
