/** The Keyrum fixture for Vitest. */
import * as vitest from 'vitest';

import { fixture } from './fixture.js';

const { afterAll, beforeAll, beforeEach } = vitest;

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
  // With `test.extend`, Vitest requires a hook to destructure its argument.
  const beforeTask = (/** @type {(task: unknown) => Promise<void>} */ hook) => beforeEach(({ task }) => hook(task));
  const hooks = { beforeAll, beforeEach: beforeTask, afterAll };
  const { cluster, endTest, printReport } = fixture(options, hooks, classify, describeTest);
  const endTask = (/** @type {{ task: unknown }} */ { task }) => endTest(task);
  beforeEach(async ({ task, onTestFailed, onTestFinished }) => {
    onTestFailed(printReport);
    // Invariants must run before any hook cleans up. Vitest starts with the innermost suite, at either end of its list.
    const { afterEach } = await hooksOf(task.suite ?? task.file);
    if (!afterEach.includes(endTask)) afterEach.splice(0, Infinity, endTask, ...afterEach, endTask);
    // A test that skips itself may run no `afterEach` hooks.
    onTestFinished(() => endTest(task));
  });
  return cluster;
}

/** @param {import('vitest').RunnerTestCase} task */
function describeTest(task) {
  const name = vitest.expect.getState().currentTestName ?? task.name;
  return { name, errors: () => task.result?.errors ?? [] };
}

/**
 * Returns the hooks of a suite. Vitest 4.1 has moved the function for that.
 * @param {import('vitest').RunnerTestSuite} suite
 * @returns {Promise<{ afterEach: unknown[] }>}
 */
async function hooksOf(suite) {
  // A literal would fail the import analysis in a version without this module.
  const formerModule = 'vitest/suite';
  return (Reflect.get(vitest, 'TestRunner')?.getSuiteHooks ?? (await import(formerModule)).getHooks)(suite);
}
