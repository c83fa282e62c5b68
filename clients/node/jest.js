/** The Keyrum fixture for Jest. */
'use strict';

const { fixture } = require('./fixture.js');
const { guardFile } = require('./guard.js');
const { moveToEnd, moveToStart } = require('./hook-order.js');

/** @import { Hook, Hooks } from './fixture.js' */

// @ts-expect-error Jest gives each module this object.
guardFile(typeof jest === 'undefined' ? undefined : jest.isEnvironmentTornDown);

/**
 * Starts one Keyrum cluster for this test file, points AWS clients at it, and resets it before each test.
 * @param {import('./index.js').FixtureOptions} [options]
 * @returns {import('./index.js').Cluster}
 */
function useCluster(options) {
  const block = circusState()?.currentDescribeBlock;
  // Jest runs no `beforeEach` hooks for concurrent tests, so search the enclosing block for them.
  const classify = () => (hasConcurrentTest(circusState()?.currentlyRunningTest ?? block) ? 'concurrent' : 'alone');
  const hooks = surroundingHooks(block);
  const { cluster, timeout, endBody, endTest } = fixture(options, hooks, classify, describeTest);

  // Invariants must run before any hook cleans up, but Jest starts with the hooks of the innermost block.
  const ending = register('afterEach', endBody);
  const runFirst = (/** @type {any} */ entry) => {
    entry?.hooks?.unshift(ending);
    entry?.children?.forEach(runFirst);
  };
  register('beforeAll', async () => runFirst(block));

  keepLast(block, register('afterEach', endTest, timeout));
  return cluster;
}

/**
 * @param {any} block
 * @returns {Hooks}
 */
function surroundingHooks(block) {
  /** @type {string[]} */
  const earlierKinds = block?.hooks.map((/** @type {{ type: string }} */ { type }) => type) ?? [];
  return {
    beforeAll: (hook, timeout) => register('beforeAll', hook, timeout),
    beforeEach: (hook, timeout) => register('beforeEach', hook, timeout),
    afterAll: (hook, timeout) => keepLast(block, register('afterAll', hook, timeout)),
    first(kind, hook, timeout) {
      if (earlierKinds.includes(kind)) moveToStart(block.hooks, register(kind, hook, timeout));
    },
  };
}

/**
 * Registers a hook in the current block, and returns jest-circus's entry for it.
 * @param {string} kind
 * @param {Hook} hook
 * @param {number} [timeout] Applies unless the configured timeout is longer.
 */
function register(kind, hook, timeout = 0) {
  const state = circusState();
  // Jest would pass a `done` callback to a hook that has a parameter.
  const run = () => hook();
  // Jest provides its hooks as globals in each test file.
  /** @type {any} */ (globalThis)[kind](run, timeout > (state?.testTimeout ?? 0) ? timeout : undefined);
  return state?.currentDescribeBlock.hooks.find((/** @type {{ fn: unknown }} */ { fn }) => fn === run);
}

/**
 * Keeps a hook behind those that its block gets later. Jest reads the list before it runs any hook.
 * @param {any} block
 * @param {unknown} entry
 */
function keepLast(block, entry) {
  if (!block) return;
  const { hooks } = block;
  const { push } = hooks;
  hooks.push = (/** @type {unknown[]} */ ...added) => {
    const length = push.apply(hooks, added);
    moveToEnd(hooks, entry);
    return length;
  };
}

/** Describes the running test. jest-circus stores an error alone, or paired with the place of the test. */
function describeTest() {
  const test = circusState()?.currentlyRunningTest;
  const unpair = (/** @type {unknown} */ error) => (Array.isArray(error) ? error[0] : error);
  const errors = () => test?.errors.map(unpair) ?? [];
  const name = /** @type {any} */ (globalThis).expect.getState().currentTestName ?? '';
  return { name, errors };
}

/** Returns jest-circus's state, which has the tests and their results. Hooks receive neither. */
function circusState() {
  const key = Object.getOwnPropertySymbols(globalThis).find((symbol) => symbol.description === 'JEST_STATE_SYMBOL');
  return key && /** @type {any} */ (globalThis)[key];
}

/**
 * Returns whether a test, or any test of a `describe` block, is concurrent and not skipped.
 * @param {any} entry
 * @returns {boolean}
 */
function hasConcurrentTest(entry) {
  return entry?.mode !== 'skip' && Boolean(entry?.concurrent || entry?.children?.some(hasConcurrentTest));
}

exports.useCluster = useCluster;
