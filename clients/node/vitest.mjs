/** The Keyrum fixture for Vitest. */
import { afterAll, beforeEach } from 'vitest';

import { fixture } from './fixture.js';

/**
 * Starts one Keyrum cluster for this test file, and resets it before each test.
 * @param {import('./index.js').Options} [options]
 * @returns {import('./index.js').Cluster}
 */
export function useCluster(options) {
  const { cluster, tellOfFailure } = fixture(options, { beforeEach, afterAll });
  beforeEach((context) => {
    context.onTestFailed(tellOfFailure);
  });
  return cluster;
}
