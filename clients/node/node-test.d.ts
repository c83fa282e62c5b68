/**
 * Starts one Keyrum cluster for this test file, and resets it before each test.
 * @param {import('./index.js').Options} [options]
 * @returns {import('./index.js').Cluster}
 */
export function useCluster(options?: import("./index.js").Options): import("./index.js").Cluster;
