export { useCluster };
/**
 * Starts one Keyrum cluster for this test file, points AWS clients at it, and resets it before each test.
 * @param {import('./index.js').FixtureOptions} [options]
 * @returns {import('./index.js').Cluster}
 */
declare function useCluster(options?: import('./index.js').FixtureOptions): import('./index.js').Cluster;
