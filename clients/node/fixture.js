/** The part of `useCluster` that all test frameworks share. */
'use strict';

const { Cluster, fixtureInternals } = require('./cluster.js');
const { blockEnvironment, overrideIdentity, restoreEnvironment, setEnvironment } = require('./environment.js');
const { KeyrumError } = require('./errors.js');
const { hasUpstream, startsWithUnseededKeys, withOwnAuditDirectory } = require('./flags.js');
const { ForeignIdentity } = require('./foreign.js');
const { guardFile, setGuard } = require('./guard.js');
const { holdRequests, patchSdk } = require('./sdk.js');
const { START_LIMIT } = require('./server.js');

/** @import { RunningTest, TestInfo } from './running-test.js' */

/** @typedef {(context?: any) => Promise<void>} Hook */

/**
 * A framework's functions that register a hook, with a timeout in milliseconds.
 *
 * `afterAll` must run its hook after the block's other hooks. `first` registers a hook ahead of those of its kind that
 * precede the fixture's, and does nothing if there are none. `postpone` runs a step after the clean-up that follows all
 * hooks, and returns whether it will.
 * @typedef {Record<'beforeAll' | 'beforeEach' | 'afterAll', (hook: Hook, timeout: number) => void>
 *   & { first?: (kind: 'beforeAll' | 'beforeEach', hook: Hook, timeout: number) => void }
 *   & { postpone?: (step: () => Promise<void>) => boolean }} Hooks
 */

/**
 * The steps after a test. Each takes the argument of the test's `beforeEach` hook, and runs only once.
 * @typedef {object} Fixture
 * @property {Cluster} cluster
 * @property {number} timeout The timeout for a hook that waits for the cluster, in milliseconds.
 * @property {Hook} endBody Call it before other hooks clean up. It fails if an invariant does not hold.
 * @property {(context?: any, isSkipped?: boolean) => Promise<void>} endTest Call it after other hooks have cleaned up.
 *   It prints the report of a failed test, and fails in strict mode if the test has a notice.
 */

const RESET_MODES = ['initial', 'snapshot', 'never'];

/** How much longer than `startLimit` a hook may take, in milliseconds, because it also stops or resets the cluster. */
const HOOK_MARGIN = 60_000;

/** A timer with a longer delay fires at once. */
const TIMEOUT_MAX = 2 ** 31 - 1;

const CONCURRENT =
  'concurrent tests cannot share a Keyrum cluster that is reset before each test, because a reset deletes the keys ' +
  "and faults of the running tests: run the tests one at a time, or call useCluster({ reset: 'never' }) and give " +
  'each test its own keys';

// A hook can run at the same time as the fixture's. In node:test, it can even precede the call of `useCluster`.
patchSdk();

/** Whether a fixture of this file sets the environment. Only then does the guard outlast a fixture that does not. */
let hasGuardedFixture = false;

/** A cluster that is started for a block of tests, and prepared for each of them. */
class TestCluster {
  #environment;
  #foreign;
  #forwards;
  #needsFirstReset;
  #skipsReset;
  /** @type {string | undefined} */
  #snapshot;

  /** @param {import('./index.js').FixtureOptions} options */
  constructor(options) {
    const { environment = true, reset = 'initial', ...others } = options;
    if (!RESET_MODES.includes(reset)) {
      throw new KeyrumError(`the reset option is ${reset}, but must be one of: ${RESET_MODES.join(', ')}`);
    }
    this.reset = reset;
    this.#environment = environment;
    hasGuardedFixture ||= environment;
    setGuard(hasGuardedFixture);

    const { flags = [] } = others;
    const isExplored = Boolean(process.env.KEYRUM_EXPLORE_READY_FILE);
    this.#forwards = hasUpstream(flags);
    // The explorer's cluster is already in use. Other modes than `initial` reset it only once.
    this.#needsFirstReset = reset !== 'initial' && isExplored;
    this.#skipsReset = startsWithUnseededKeys(flags) && !isExplored;

    this.cluster = new Cluster({ ...others, flags: withOwnAuditDirectory(flags) });
    const internals = fixtureInternals.get(this.cluster);
    this.internals = /** @type {NonNullable<ReturnType<typeof fixtureInternals.get>>} */ (internals);
    this.internals.tests.hasFixture = true;
    this.internals.tests.keepsFaults = reset === 'never';
    this.#foreign = new ForeignIdentity(this.internals.printEnvironment);
  }

  /** Starts the cluster unless it is running, and points clients at it. Until then, they point at a dead address. */
  async start() {
    const { cluster } = this;
    const { roles } = this.internals;
    setGuard(this.#environment);
    // node:test runs a top-level hook at once, and the rest of the test file must still see its own environment.
    if (this.#environment && !cluster.isRunning) Promise.resolve().then(() => blockEnvironment(cluster, this.#forwards));
    await cluster.start();

    // The role's variables go on top of the others.
    roles.withdraw();
    try {
      if (this.#environment) await this.#setEnvironment();
    } finally {
      roles.export();
    }
  }

  async #setEnvironment() {
    setEnvironment(this.cluster, this.#forwards);
    // A role replaces whatever the environment selects.
    const changes = this.#foreign.changes();
    overrideIdentity(await (this.internals.roles.isActive ? changes.catch(() => ({})) : changes));
  }

  async setUp() {
    await this.start();
    if (this.#needsFirstReset) await this.cluster.reset();
    this.#needsFirstReset = false;
  }

  /**
   * Begins a test that is no subtest, in the state that the `reset` option selects.
   * @param {TestInfo} info
   * @param {boolean} isConcurrent
   */
  async begin(info, isConcurrent) {
    const { cluster } = this;
    const { tests, forgetState } = this.internals;
    if (!isConcurrent) await tests.endAbandoned();
    // A test may have stopped the cluster or changed the environment.
    await this.start();

    const from = await this.#startState();
    if (from === 'current') return tests.begin(info, from, isConcurrent);
    if (tests.isNested) {
      await (from === 'initial' ? cluster.reset() : cluster.restore(from));
      return tests.begin(info, 'current', isConcurrent);
    }
    const test = await tests.begin(info, from, isConcurrent);
    await forgetState();
    return test;
  }

  async #startState() {
    const skipsReset = this.#skipsReset;
    this.#skipsReset = false;
    if (this.reset === 'snapshot') return (this.#snapshot ??= await this.cluster.snapshot());
    return this.reset === 'never' || skipsReset ? 'current' : 'initial';
  }

  async tearDown() {
    this.internals.roles.withdraw();
    restoreEnvironment(this.cluster);
    setGuard(hasGuardedFixture);
    await this.cluster.stop();
  }

  /** @param {string} relation */
  rejectConcurrency(relation) {
    if (this.reset !== 'never' && relation.startsWith('concurrent')) throw new KeyrumError(CONCURRENT);
  }
}

/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').FixtureOptions | undefined} options
 * @param {Hooks} hooks
 * @param {(context?: any) => 'alone' | 'concurrent' | 'subtest' | 'concurrent-subtest'} [classify] Returns how
 *   a test relates to the running tests. It receives the hook's argument before each test, and no argument before all tests.
 * @param {(context?: any) => TestInfo} [describe] Receives the same argument.
 * @returns {Fixture}
 */
function fixture(options, hooks, classify = () => 'alone', describe = () => ({ name: '', errors: () => [] })) {
  const own = new TestCluster(options ?? {});
  const { roles, tests } = own.internals;
  const timeout = Math.min((options?.startLimit ?? START_LIMIT) + HOOK_MARGIN, TIMEOUT_MAX);

  hooks.beforeAll(async () => {
    await holdRequests(own.setUp());
    own.rejectConcurrency(classify());
  }, timeout);
  // An earlier hook may create what the cluster needs, such as a seed file, so only the second attempt can fail.
  hooks.first?.('beforeAll', () => holdRequests(own.setUp()).catch(() => {}), timeout);

  /** @type {Map<unknown, { test: RunningTest, isSubtest: boolean, earlierRoles: unknown[] }>} */
  const begun = new Map();
  /** @type {Hook} */
  const beginTest = async (context) => {
    begun.delete(context);
    const relation = classify(context);
    // A subtest is a part of its parent, whose keys, faults and environment must stay.
    const isSubtest = relation.endsWith('subtest');
    const isConcurrent = relation.startsWith('concurrent');
    const info = describe(context);
    if (!isSubtest) own.rejectConcurrency(relation);
    const beginning = isSubtest ? tests.begin(info, 'current', isConcurrent) : holdRequests(own.begin(info, isConcurrent));
    begun.set(context, { test: await beginning, isSubtest, earlierRoles: roles.selections });
  };

  const begunFirst = new Set();
  hooks.beforeEach(async (context) => {
    if (!begunFirst.delete(context)) await beginTest(context);
    // The hooks in between may have replaced the environment.
    else if (begun.get(context)?.isSubtest === false) await own.start();
  }, timeout);
  /** @type {Hook} */
  const beginFirst = (context) => {
    begunFirst.add(context);
    return beginTest(context);
  };
  hooks.first?.('beforeEach', beginFirst, timeout);

  hooks.afterAll(async () => {
    await tests.endAbandoned();
    // Only a hook can fail the block for a notice, so the last notices do not wait.
    await (hooks.postpone?.(() => own.tearDown()) ? tests.close() : own.tearDown());
    tests.conclude();
  }, timeout);

  /** @type {Hook} */
  const endBody = async (context) => {
    const { test, earlierRoles = [] } = begun.get(context) ?? {};
    if (!test || test.hasBodyEnded) return;
    await test.endBody().finally(() => roles.remove((role) => !earlierRoles.includes(role)));
  };
  /** @type {Fixture['endTest']} */
  const endTest = async (context, isSkipped = false) => {
    const test = begun.get(context)?.test;
    if (test) await endBody(context).finally(() => tests.end(test, isSkipped));
    begun.delete(context);
  };
  return { cluster: own.cluster, timeout, endBody, endTest };
}

/** Forgets the previous test file, if the next one shares this module. */
function forgetFile() {
  hasGuardedFixture = false;
  setGuard(false);
}

// If Vitest inlines this package, its own import of guard.js would be another copy.
module.exports = { fixture, forgetFile, guardFile };
