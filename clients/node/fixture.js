/** The part of `useCluster` that all test frameworks share. */
'use strict';

const { Cluster } = require('./cluster.js');
const { restoreEnvironment, setEnvironment } = require('./environment.js');
const { KeyrumError } = require('./errors.js');
const { startsWithUnseededKeys, withOwnAuditDirectory } = require('./flags.js');

const RESET_MODES = ['initial', 'snapshot', 'never'];

const CONCURRENT =
  'concurrent tests cannot share a Keyrum cluster that is reset before each test, because a reset deletes the keys ' +
  "and faults of the running tests: run the tests one at a time, or call useCluster({ reset: 'never' }) and give " +
  'each test its own keys';

/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').FixtureOptions | undefined} options
 * @param {Record<'beforeAll' | 'beforeEach' | 'afterAll', (hook: (context?: any) => Promise<void>) => void>} hooks
 * @param {(context?: any) => 'alone' | 'concurrent' | 'subtest'} [classify] Returns how a test relates to the running
 *   tests. It receives the hook's argument before each test, and no argument before all tests.
 * @returns {{ cluster: Cluster, printReport: () => Promise<void> }} Call `printReport` after a failed test.
 */
function fixture(options, { beforeAll, beforeEach, afterAll }, classify = () => 'alone') {
  const { environment = true, reset = 'initial', flags = [], ...others } = options ?? {};
  if (!RESET_MODES.includes(reset)) {
    throw new KeyrumError(`the reset option is ${reset}, but must be one of: ${RESET_MODES.join(', ')}`);
  }
  const rejectConcurrency = (/** @type {string} */ relation) => {
    if (reset !== 'never' && relation === 'concurrent') throw new KeyrumError(CONCURRENT);
  };
  const cluster = new Cluster({ ...others, flags: withOwnAuditDirectory(flags) });
  // The explorer's cluster is already in use. Other modes than `initial` reset it only here.
  const needsFirstReset = reset !== 'initial' && process.env.KEYRUM_EXPLORE_READY_FILE;
  const start = async () => {
    await cluster.start();
    if (environment) setEnvironment(cluster);
  };
  // Starting this early keeps the clients in the test file's own `beforeAll` hooks away from AWS.
  beforeAll(async () => {
    await start();
    if (needsFirstReset) await cluster.reset();
    rejectConcurrency(classify());
  });
  let skipReset = startsWithUnseededKeys(flags) && !process.env.KEYRUM_EXPLORE_READY_FILE;
  /** @type {string | undefined} */
  let snapshot;
  beforeEach(async (context) => {
    const relation = classify(context);
    // A subtest is a part of its parent, whose keys, faults and environment must stay.
    if (relation === 'subtest') return;
    rejectConcurrency(relation);
    // A test may have stopped the cluster or changed the environment.
    await start();
    if (reset === 'snapshot') await cluster.restore((snapshot ??= await cluster.snapshot()));
    else if (reset === 'initial' && !skipReset) await cluster.reset();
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
