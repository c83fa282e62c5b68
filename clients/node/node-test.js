/** The Keyrum fixture for the Node.js test runner. */
'use strict';

const asyncHooks = process.getBuiltinModule('node:async_hooks');
const { after, afterEach, before, beforeEach } = process.getBuiltinModule('node:test');

const { fixture } = require('./fixture.js');
const { guardFile } = require('./guard.js');
const { moveToEnd, moveToStart } = require('./hook-order.js');

/** @import { Hook, Hooks } from './fixture.js' */

/** The tests that have skipped themselves, which their context does not show. */
const skipped = new WeakSet();

/** The tests that are expected to fail, which their context does not show either. */
const inverted = new WeakSet();

guardFile();

/**
 * Starts one Keyrum cluster for this test file, points AWS clients at it, and resets it before each test.
 * @param {import('./index.js').FixtureOptions} [options]
 * @returns {import('./index.js').Cluster}
 */
function useCluster(options) {
  /** @type {Set<{ fullName: string }>} */
  const running = new Set();
  const ranAfterEach = new WeakSet();
  // A subtest inherits the `beforeEach` hooks of its parent.
  const classify = (/** @type {any} */ test) => {
    if (!test) return 'alone';
    const parents = [...running].filter(({ fullName }) => test.fullName.startsWith(`${fullName} > `));
    const isConcurrent = parents.length < running.size;
    running.add(test);
    const { block } = register((hook) => test.after(hook), async () => void running.delete(test));
    if (block?.expectFailure) inverted.add(test);
    // A test that skips itself runs no `afterEach` hooks.
    watch(test, 'skip', skipped);
    watch(test, 'todo', inverted);
    test.after(() => (ranAfterEach.has(test) ? undefined : endTest(test, skipped.has(test))));
    if (parents.length > 0) return isConcurrent ? 'concurrent-subtest' : 'subtest';
    return isConcurrent ? 'concurrent' : 'alone';
  };
  const { cluster, endBody, endTest } = fixture(options, surroundingHooks(), classify, describeTest);

  const { block, entry } = register(afterEach, async (test) => {
    ranAfterEach.add(test);
    // An error skips the remaining hooks, so this one follows those of the test.
    test.after(() => endTest(test, skipped.has(test)));
    await endBody(test);
  });
  if (block) moveToStart(block.hooks.afterEach, entry);
  return cluster;
}

/**
 * Returns the runner's hooks. They have no timeout.
 * @returns {Hooks}
 */
function surroundingHooks() {
  /** @type {Record<string, ReturnType<typeof register>>} */
  const own = {};
  return {
    beforeAll(hook) {
      /** @type {Promise<void> | undefined} */
      let ready;
      own.beforeAll = register(before, () => (ready = hook()));
      const { block, entry } = own.beforeAll;
      if (block && entry.startTime) delayBeforeHooks(block, async () => ready?.catch(() => {}));
    },

    beforeEach(hook) {
      own.beforeEach = register(beforeEach, hook);
    },

    afterAll(hook) {
      // Without `--test`, some versions of Node.js exit with status 0 after a top-level `after` hook has failed.
      const fail = (/** @type {unknown} */ error) => {
        process.exitCode ||= 1;
        throw error;
      };
      const { block, entry } = register(after, () => hook().catch(fail));
      if (block) runLast(block, entry, hook);
    },

    first(kind, hook) {
      const { block, entry } = own[kind];
      // A top-level `before` hook may have started already.
      if (!block || entry.startTime) return;
      const list = kind === 'beforeAll' ? block.hooks.before : block.hooks.beforeEach;
      if (list[0] !== entry) moveToStart(list, register(kind === 'beforeAll' ? before : beforeEach, hook).entry);
    },
  };
}

/**
 * Registers a hook, and returns the runner's objects for it and for its block, which only `async_hooks` exposes.
 * @param {(hook: Hook) => void} add
 * @param {Hook} hook
 * @returns {{ entry: any, block: any }}
 */
function register(add, hook) {
  /** @type {any} */
  let entry;
  /** @type {import('node:async_hooks').HookCallbacks['init']} */
  const init = (_id, type, _trigger, resource) => {
    if (type === 'Test') entry = resource;
  };
  const watcher = asyncHooks.createHook({ init }).enable();
  try {
    add(hook);
  } finally {
    watcher.disable();
  }

  const block = entry?.parentTest;
  return { entry, block: block?.hooks && block.createHook && block.runHook ? block : undefined };
}

/**
 * Makes a block's further `before` hooks wait. The runner would start each at once, while the cluster is starting.
 * @param {any} block
 * @param {() => Promise<void>} wait
 */
function delayBeforeHooks(block, wait) {
  const { createHook } = block;
  block.createHook = (/** @type {string} */ kind, /** @type {Function} */ hook, /** @type {unknown} */ options) => {
    if (kind !== 'before' || typeof hook !== 'function') return createHook.call(block, kind, hook, options);

    const delayed = async (/** @type {unknown} */ context) => {
      await wait();
      if (hook.length < 2) return hook.call(context, context);
      return new Promise((resolve, reject) => {
        hook.call(context, context, (/** @type {unknown} */ error) => (error ? reject(error) : resolve(undefined)));
      });
    };
    return createHook.call(block, kind, delayed, options);
  };
}

/**
 * Runs an `after` hook after all others of its block, even if one of them fails.
 * @param {any} block
 * @param {any} entry
 * @param {Hook} hook
 */
function runLast(block, entry, hook) {
  const { runHook } = block;
  block.runHook = (/** @type {string} */ kind, /** @type {unknown} */ args) => {
    if (kind !== 'after') return runHook.call(block, kind, args);

    moveToEnd(block.hooks.after, entry);
    return runHook.call(block, kind, args).catch(async (/** @type {unknown} */ error) => {
      await hook().catch(() => {});
      throw error;
    });
  };
}

/**
 * Adds a test to a set when it calls a method of its context.
 * @param {any} test
 * @param {'skip' | 'todo'} name
 * @param {WeakSet<object>} callers
 */
function watch(test, name, callers) {
  const method = test[name];
  test[name] = (/** @type {string | undefined} */ message) => {
    callers.add(test);
    method.call(test, message);
  };
}

/** @param {any} test */
function describeTest(test) {
  // The runner wraps each error. A failed subtest has been reported on its own.
  const errors = () => (test.error && test.error.failureType !== 'subtestsFailed' ? [test.error.cause] : []);
  return {
    name: test.fullName,
    errors,
    get isInverted() {
      return inverted.has(test);
    },
  };
}

exports.useCluster = useCluster;
