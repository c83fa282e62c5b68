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
    const parents = [...running].filter(({ fullName }) => !fullName || test.fullName.startsWith(`${fullName} > `));
    const isConcurrent = parents.length < running.size;
    running.add(test);
    test.after(() => running.delete(test));
    // A test that skips itself runs no `afterEach` hooks.
    test.after(() => endTest(test));
    if (parents.length > 0) return isConcurrent ? 'concurrent-subtest' : 'subtest';
    return isConcurrent ? 'concurrent' : 'alone';
  };
  const hooks = { beforeAll: before, beforeEach, afterAll: after };
  const { cluster, endTest, printReport } = fixture(options, hooks, classify, describeTest);
  afterEach(async (context) => {
    await endTest(context).finally(() => ('error' in context && context.error ? printReport() : undefined));
  });
  return cluster;
}

/** @param {any} test */
function describeTest(test) {
  // The runner wraps each error. A failed subtest has been reported on its own.
  const errors = () => (test.error && test.error.failureType !== 'subtestsFailed' ? [test.error.cause] : []);
  // Node.js 18 does not expose the test's error.
  return { name: test.fullName ?? test.name, errors: 'error' in test ? errors : undefined };
}

module.exports = { useCluster };
