declare const _exports: {
    SOURCE_VARIABLES: string[];
    configuredEndpoints: typeof configuredEndpoints;
    hasProfileEndpoint: typeof hasProfileEndpoint;
    missingSettings: typeof missingSettings;
    profileSettings: typeof profileSettings;
    selectsIdentity: typeof selectsIdentity;
};
export = _exports;
/**
 * Returns the variables that supply a missing Region and missing credentials. `undefined` unsets a variable.
 * @param {Record<string, string | undefined>} env
 * @param {string} defaultRegion
 * @returns {Record<string, string | undefined>}
 */
declare function missingSettings(env: Record<string, string | undefined>, defaultRegion: string): Record<string, string | undefined>;
/**
 * Returns whether an environment or its profile has a source of credentials, apart from access key variables.
 * @param {Record<string, string | undefined>} env
 */
declare function selectsIdentity(env: Record<string, string | undefined>): boolean;
/**
 * Returns whether the active profile configures endpoints, which AWS_ENDPOINT_URL would override.
 * @param {Record<string, string | undefined>} env
 */
declare function hasProfileEndpoint(env: Record<string, string | undefined>): boolean;
/**
 * Returns the active profile's settings in the shared config and credentials files.
 * @param {Record<string, string | undefined>} env
 */
declare function profileSettings(env: Record<string, string | undefined>): Map<string, string>;
/**
 * Returns the endpoint URLs in the environment and the shared config file, which the cluster takes the place of.
 * @param {Record<string, string | undefined>} env
 */
declare function configuredEndpoints(env: Record<string, string | undefined>): string[];
