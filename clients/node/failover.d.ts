/**
 * Runs the failover check, and fails with its report unless every use survives.
 * @param {string} endpoint
 * @param {import('./index.js').FailoverOptions} options
 */
export function assertFailover(endpoint: string, options: import("./index.js").FailoverOptions): Promise<void>;
