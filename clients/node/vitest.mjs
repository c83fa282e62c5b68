/** The Keyrum fixture for Vitest. */
import { afterAll, beforeAll, beforeEach } from 'vitest';

import { fixture } from './fixture.js';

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
  const { cluster, printReport } = fixture(options, { beforeAll, beforeEach: beforeTask, afterAll }, classify);
  beforeEach(({ onTestFailed }) => {
    onTestFailed(printReport);
  });
  return cluster;
}
