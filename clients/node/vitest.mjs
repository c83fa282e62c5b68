/** The Keyrum fixture for Vitest. */
import { getCallSites } from 'node:util';

import * as vitest from 'vitest';

import { KeyrumError } from './errors.js';
import { fixture, forgetFile, guardFile } from './fixture.js';

/** @import { Hook, Hooks } from './fixture.js' */

/** @typedef {Record<'beforeAll' | 'afterAll' | 'beforeEach' | 'afterEach' | 'aroundAll', Function[]>} SuiteHooks */

/** @type {any} */
const Runner = vitest.TestRunner;
if (!Runner) throw new KeyrumError('the Keyrum fixture requires Vitest 4.1 or newer: upgrade Vitest');

/** @type {(suite: unknown) => SuiteHooks} */
const hooksOf = Runner.getSuiteHooks;

let hasEnded = false;
guardFile(() => hasEnded);

// The process can go on with a file that does not use Keyrum.
const { onAfterRunSuite, onBeforeCollect, onBeforeRunSuite } = Runner.prototype;
// In the `vm` pools, each file can have its own copy of this module and of `Runner`.
/** @type {(suite: any, runner: any) => boolean} */
const isVmFile = (suite, { config }) => 'filepath' in suite && config.pool.startsWith('vm');
Runner.prototype.onBeforeRunSuite = function (/** @type {any} */ suite) {
  // A file that is skipped, or has failed to load, gets no `onAfterRunSuite`.
  hasEnded ||= isVmFile(suite, this) && (suite.result?.state === 'fail' || ['skip', 'todo'].includes(suite.mode));
  return onBeforeRunSuite?.call(this, suite);
};
Runner.prototype.onAfterRunSuite = function (/** @type {any} */ suite) {
  hasEnded ||= isVmFile(suite, this);
  return onAfterRunSuite?.call(this, suite);
};
// Otherwise the files share one copy, unless each has its own process.
Runner.prototype.onBeforeCollect = function (/** @type {unknown[]} */ ...args) {
  hasEnded = false;
  forgetFile();
  if (this.moduleRunner?.evaluatedModules) guardOnImport(this.moduleRunner);
  return onBeforeCollect?.apply(this, args);
};

/**
 * Turns the guard on when a file imports this module or one that depends on it, which Vitest takes from its cache.
 * @param {any} moduleRunner
 */
function guardOnImport(moduleRunner) {
  const { evaluatedModules } = moduleRunner;
  const isFixture = (/** @type {any} */ module) => module.file === import.meta.filename;
  const dependents = new Set(evaluatedModules.idToModuleMap.values().filter(isFixture));
  for (const module of dependents) {
    for (const id of module?.importers ?? []) dependents.add(evaluatedModules.getModuleById(id));
  }

  const { cachedRequest } = Object.getPrototypeOf(moduleRunner);
  moduleRunner.cachedRequest = (/** @type {unknown[]} */ ...args) => {
    if (isFixture(args[1]) || dependents.has(args[1])) {
      delete moduleRunner.cachedRequest;
      guardFile();
    }
    return cachedRequest.apply(moduleRunner, args);
  };
}

/**
 * Starts one Keyrum cluster for this test file, points AWS clients at it, and resets it before each test.
 * @param {import('./index.js').FixtureOptions} [options]
 * @returns {import('./index.js').Cluster}
 */
export function useCluster(options) {
  /** @type {import('vitest').RunnerTestCase | undefined} */
  let previous;
  const classify = (/** @type {typeof previous} */ task) => {
    if (!task) return 'alone';
    // Sequential tests can also overlap, if their suites are concurrent.
    if (task.concurrent || (previous !== task && previous?.result?.state === 'run')) return 'concurrent';
    previous = task;
    return 'alone';
  };

  const endTask = (/** @type {{ task: unknown }} */ { task }) => steps.endBody(task);
  const watched = new WeakSet();
  /** @type {string | undefined} */
  let runnerFile;
  /** @type {(hook: Hook) => (context: import('vitest').TestContext) => Promise<void>} */
  const forTask = (hook) => {
    // With `test.extend`, Vitest requires a hook to destructure its argument.
    return async ({ task, onTestFinished }) => {
      // The file that calls the hooks also calls the tests.
      runnerFile ??= getCallSites(2, { sourceMap: false })[1].scriptName;
      await hook(task);
      if (watched.has(task)) return;
      watched.add(task);

      // Invariants must run before any hook cleans up. Vitest starts with the innermost suite, at either end of its list.
      const { afterEach } = hooksOf(task.suite ?? task.file);
      if (!afterEach.includes(endTask)) afterEach.splice(0, Infinity, endTask, ...afterEach, endTask);

      // A test that skips itself may run no `afterEach` hooks. These hooks run in reverse order.
      onTestFinished(() => void watched.delete(task));
      onTestFinished(() => steps.endTest(task, isSkipped(task)), steps.timeout);
    };
  };

  const steps = fixture(options, surroundingHooks(forTask), classify, (task) => ({ ...describeTest(task), runnerFile }));
  return steps.cluster;
}

/**
 * @param {(hook: Hook) => Function} forTask Adapts a `beforeEach` hook.
 * @returns {Hooks}
 */
function surroundingHooks(forTask) {
  const collector = Runner.getCurrentSuite();
  /** @type {(kind: keyof SuiteHooks, hook: Hook, timeout: number) => Function} */
  const create = (kind, hook, timeout) =>
    createEntry(collector, kind, kind === 'beforeEach' ? forTask(hook) : () => hook(), timeout);

  /** @type {import('vitest').RunnerTestSuite | undefined} */
  let runningSuite;
  /** @type {(() => Promise<void>) | undefined} */
  let tearDown;
  const own = new Set();
  /** @type {(kind: keyof SuiteHooks, hook: Hook, timeout: number) => void} */
  const register = (kind, hook, timeout) => {
    const entry = create(kind, hook, timeout);
    collector.on(kind, entry);
    own.add(entry);
  };

  return {
    beforeAll: (hook, timeout) => register('beforeAll', hook, timeout),
    beforeEach: (hook, timeout) => register('beforeEach', hook, timeout),

    afterAll(hook, timeout) {
      tearDown = async () => (runningSuite ? undefined : hook());
      register('afterAll', tearDown, timeout);
      const defer = (/** @type {import('vitest').RunnerTestSuite} */ suite) => {
        runningSuite = suite;
        return runAfterTeardown(suite, hook);
      };
      // The entry of a `beforeAll` hook has the timeout of its clean-up function.
      Object.assign(defer, create('beforeAll', hook, timeout));
      withHooks(collector, ({ beforeAll }) => beforeAll.unshift(defer));
    },

    first(kind, hook, timeout) {
      const entry = create(kind, hook, timeout);
      withHooks(collector, (hooks) => own.has(hooks[kind][0]) || hooks[kind].unshift(entry));

      // `aroundAll` hooks precede all others, which do not run if one of them fails.
      if (kind !== 'beforeAll') return;
      const surround = (/** @type {() => Promise<void>} */ runSuite) => hook().then(runSuite).finally(tearDown);
      const around = createEntry(collector, 'aroundAll', surround, timeout);
      withHooks(collector, ({ aroundAll }) => aroundAll.length > 0 && aroundAll.unshift(around));
    },

    postpone(step) {
      if (runningSuite) runAfterSuite(runningSuite, step);
      return Boolean(runningSuite);
    },
  };
}

/**
 * Returns Vitest's entry for a hook, without adding it to the suite.
 * @param {any} collector
 * @param {keyof SuiteHooks} kind
 * @param {any} hook
 * @param {number} timeout
 * @returns {Function}
 */
function createEntry(collector, kind, hook, timeout) {
  const { on } = collector;
  let entry = hook;
  collector.on = (/** @type {string} */ _, /** @type {Function} */ created) => (entry = created);
  try {
    Reflect.get(vitest, kind)(hook, timeout);
  } finally {
    collector.on = on;
  }
  return entry;
}

/**
 * Edits the hooks of a suite before it runs. Those of a file are available only once the file has been collected.
 * @param {any} collector
 * @param {(hooks: SuiteHooks) => unknown} edit
 */
function withHooks(collector, edit) {
  if (collector.suite) return void edit(hooksOf(collector.suite));

  const { collect } = collector;
  collector.collect = async (/** @type {unknown} */ file) => {
    // The next file may have the same collector.
    collector.collect = collect;
    const suite = await collect(file);
    edit(hooksOf(suite));
    return suite;
  };
}

/**
 * Runs a hook after a suite's teardown: its `afterAll` hooks, and the clean-up functions that its `beforeAll` hooks
 * return. Call this function from the first `beforeAll` hook, and return its result.
 * @param {import('vitest').RunnerTestSuite} suite
 * @param {Hook} hook
 */
function runAfterTeardown(suite, hook) {
  const remaining = { afterAll: 0, cleanUp: 0 };
  /** @type {(kind: keyof typeof remaining, step: Function) => (...args: unknown[]) => Promise<void>} */
  const count = (kind, step) => {
    remaining[kind] += 1;
    return async (...args) => {
      try {
        await step(...args);
      } catch (error) {
        // Vitest skips the remaining steps.
        await hook().catch(() => {});
        throw error;
      }

      remaining[kind] -= 1;
      // Vitest drops the clean-up functions if a `beforeAll` hook has failed.
      if (remaining.afterAll === 0 && (remaining.cleanUp === 0 || suite.result?.state === 'fail')) await hook();
    };
  };

  const { afterAll, beforeAll } = hooksOf(suite);
  afterAll.forEach((entry, index) => (afterAll[index] = count('afterAll', entry)));
  beforeAll.forEach((entry, index) => {
    const setUp = async (/** @type {unknown[]} */ ...args) => {
      const result = await entry(...args);
      return typeof result === 'function' ? count('cleanUp', result) : result;
    };
    beforeAll[index] = Object.assign(setUp, entry);
  });
  return count('cleanUp', () => {});
}

/**
 * Runs a step once a suite has ended. No hook follows the clean-up of its `aroundAll` hooks and file-scoped fixtures.
 * @param {import('vitest').RunnerTestSuite} suite
 * @param {() => Promise<void>} step
 */
function runAfterSuite(suite, step) {
  const { prototype } = Runner;
  const { onAfterRunSuite } = prototype;
  /** @type {(this: unknown, ended: unknown) => Promise<void>} */
  const patched = async function (ended) {
    if (ended === suite) {
      if (prototype.onAfterRunSuite === patched) prototype.onAfterRunSuite = onAfterRunSuite;
      await step();
    }
    return onAfterRunSuite.call(this, ended);
  };
  prototype.onAfterRunSuite = patched;
}

/** @param {import('vitest').RunnerTestCase} task */
function isSkipped({ result }) {
  return result?.state === 'skip' || Boolean(Reflect.get(result ?? {}, 'pending'));
}

/** @param {import('vitest').RunnerTestCase} task */
function describeTest(task) {
  const name = vitest.expect.getState().currentTestName ?? task.name;
  // A test that is retried or repeated keeps the errors of its earlier attempts.
  const earlierCount = task.result?.errors?.length ?? 0;
  return { name, errors: () => task.result?.errors?.slice(earlierCount) ?? [], isInverted: task.fails };
}
