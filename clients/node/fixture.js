'use strict';

const { Cluster } = require('./index.js');

/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').Options | undefined} options
 * @param {object} hooks
 * @param {(hook: () => Promise<void>) => void} hooks.beforeEach
 * @param {(hook: () => Promise<void>) => void} hooks.afterAll
 * @returns {{ cluster: Cluster, tellOfFailure: () => void }} `tellOfFailure` prints the end of the cluster's output.
 */
function fixture(options, { beforeEach, afterAll }) {
  const cluster = new Cluster(options);
  beforeEach(async () => {
    if (cluster.isRunning) await cluster.reset();
    else await cluster.start();
  });
  afterAll(() => cluster.stop());
  const tellOfFailure = () => {
    process.stderr.write(`The cluster's output ends with:\n${cluster.output()}\n`);
  };
  return { cluster, tellOfFailure };
}

module.exports = { fixture };
