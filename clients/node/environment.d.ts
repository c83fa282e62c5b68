declare const _exports: {
    blockEnvironment: typeof blockEnvironment;
    childGetsAllServices: typeof childGetsAllServices;
    endpointVariables: typeof endpointVariables;
    overrideIdentity: typeof overrideIdentity;
    restoreEnvironment: typeof restoreEnvironment;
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
 * Applies the changes to a foreign identity, until the environment is restored.
 * @param {Environment} changes
 */
declare function overrideIdentity(changes: Environment): void;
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
 * Returns whether a child's other services go to the cluster too, which rejects them. An outer cluster may forward them.
 * @param {Environment} env
 */
declare function childGetsAllServices(env: Environment): boolean;
/**
 * Returns the variables that point Keyrum's services at `endpoint`. Only KMS and STS lose another emulator's endpoint.
 * @param {string} endpoint
 * @param {boolean} [servesAll] Points the other services at it too.
 * @returns {Record<string, string>}
 */
declare function endpointVariables(endpoint: string, servesAll?: boolean): Record<string, string>;
