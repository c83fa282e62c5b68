declare const _exports: {
    followSelectedIdentity: typeof followSelectedIdentity;
    noteOverride: typeof noteOverride;
    selectedIdentity: typeof selectedIdentity;
    selectedProvider: typeof selectedProvider;
};
export = _exports;
export type Environment = Record<string, string | undefined>;
/** Returns a text that changes with the identity in `process.env`. */
declare function selectedIdentity(): string;
/**
 * Returns a new provider of the credentials that `process.env` selects.
 * @param {any} config The configuration of an SDK client.
 * @returns {(options?: object) => Promise<any>}
 */
declare function selectedProvider(config: any): (options?: object) => Promise<any>;
/**
 * Takes the changes to a foreign identity for a part of the default one. Call this function before applying them.
 * @param {Environment} changes
 */
declare function noteOverride(changes: Environment): void;
/**
 * Takes the current identity as the default, and adjusts child processes until the returned function is called.
 * @param {(env: Environment) => Environment} endpointsOf Returns the changes that point a child at the cluster.
 */
declare function followSelectedIdentity(endpointsOf: (env: Environment) => Environment): () => void;
