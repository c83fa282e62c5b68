declare const _exports: {
    assertFailover: typeof assertFailover;
};
export = _exports;
/**
 * Runs the failover check, and fails with its report unless every use survives.
 * @param {string} endpoint
 * @param {import('./index.js').FailoverOptions} options
 */
declare function assertFailover(endpoint: string, options: import('./index.js').FailoverOptions): Promise<void>;
