/** The part of `useCluster` that all test frameworks share. */
'use strict';

const { Cluster } = require('./cluster.js');
const { restoreEnvironment, setEnvironment } = require('./environment.js');
const { startsWithUnseededKeys, withOwnAuditDirectory } = require('./flags.js');

/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').FixtureOptions | undefined} options
 * @param {Record<'beforeAll' | 'beforeEach' | 'afterAll', (hook: () => Promise<void>) => void>} hooks
 * @returns {{ cluster: Cluster, printReport: () => Promise<void> }} Call `printReport` after a failed test.
 */
function fixture(options, { beforeAll, beforeEach, afterAll }) {
  const { environment = true, flags = [], ...others } = options ?? {};
  const cluster = new Cluster({ ...others, flags: withOwnAuditDirectory(flags) });
  const start = async () => {
    await cluster.start();
    if (environment) setEnvironment(cluster);
  };
  // Starting this early keeps the clients in the test file's own `beforeAll` hooks away from AWS.
  beforeAll(start);
  let skipReset = startsWithUnseededKeys(flags) && !process.env.KEYRUM_EXPLORE_READY_FILE;
  beforeEach(async () => {
    // A test may have stopped the cluster or changed the environment.
    await start();
    if (!skipReset) await cluster.reset();
    skipReset = false;
  });
  afterAll(async () => {
    restoreEnvironment(cluster);
    await cluster.stop();
  });
  const printReport = async () => {
    process.stderr.write(await cluster.report());
  };
  return { cluster, printReport };
}

module.exports = { fixture };
