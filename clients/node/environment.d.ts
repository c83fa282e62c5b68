declare const _exports: {
    blockEnvironment: typeof blockEnvironment;
    endpointVariables: typeof endpointVariables;
    restoreEnvironment: typeof restoreEnvironment;
    serverEnvironment: typeof serverEnvironment;
    setEnvironment: typeof setEnvironment;
};
export = _exports;
export type Environment = Record<string, string | undefined>;
/**
 * Points AWS clients at a running cluster, and supplies a Region and credentials if none are configured.
 * @param {import('./index.js').Cluster} cluster
 * @param {boolean} forwards Whether the cluster forwards other services.
 */
declare function setEnvironment(cluster: import('./index.js').Cluster, forwards: boolean): void;
/**
 * Points AWS clients at a dead address in place of a cluster that has not started, so that they cannot call AWS.
 * @param {import('./index.js').Cluster} cluster
 * @param {boolean} forwards
 */
declare function blockEnvironment(cluster: import('./index.js').Cluster, forwards: boolean): void;
/**
 * Undoes `setEnvironment`. The original values return once no other cluster uses the environment.
 * @param {import('./index.js').Cluster} cluster
 */
declare function restoreEnvironment(cluster: import('./index.js').Cluster): void;
/**
 * Returns the environment for `keyrum dev`. Its init scripts inherit AWS_ENDPOINT_URL_IAM, which must not name another
 * cluster or the dead address.
 * @returns {Environment}
 */
declare function serverEnvironment(): Environment;
/**
 * Returns the variables that point KMS, STS and IAM at `endpoint`, and all services if the cluster `forwards`. Only KMS
 * and STS lose an endpoint of the user's. The endpoint of another Keyrum cluster is not one.
 * @param {string} endpoint
 * @param {boolean} [forwards]
 * @returns {Record<string, string>}
 */
declare function endpointVariables(endpoint: string, forwards?: boolean): Record<string, string>;
