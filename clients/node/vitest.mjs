/** The Keyrum fixture for Vitest. */
import { afterAll, beforeAll, beforeEach } from 'vitest';

import { fixture } from './fixture.js';

/**
 * Starts one Keyrum cluster for this test file, points AWS clients at it, and resets it before each test.
 * @param {import('./index.js').FixtureOptions} [options]
 * @returns {import('./index.js').Cluster}
 */
export function useCluster(options) {
  const { cluster, printReport } = fixture(options, { beforeAll, beforeEach, afterAll });
  beforeEach((context) => {
    context.onTestFailed(printReport);
  });
  return cluster;
}
