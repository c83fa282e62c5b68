/** Variables that select a source of credentials. */
export const SOURCE_VARIABLES: string[];
/**
 * Returns the endpoint URLs in the environment and the shared config file, which the cluster takes the place of.
 * @param {Record<string, string | undefined>} env
 */
export function configuredEndpoints(env: Record<string, string | undefined>): string[];
/**
 * Returns the variables that supply a missing Region and missing credentials. `undefined` unsets a variable.
 * @param {Record<string, string | undefined>} env
 * @param {string} defaultRegion
 * @returns {Record<string, string | undefined>}
 */
export function missingSettings(env: Record<string, string | undefined>, defaultRegion: string): Record<string, string | undefined>;
/**
 * Returns the active profile's settings in the shared config and credentials files.
 * @param {Record<string, string | undefined>} env
 */
export function profileSettings(env: Record<string, string | undefined>): Map<string, string>;
/**
 * Returns whether an environment or its profile has a source of credentials, apart from access key variables.
 * @param {Record<string, string | undefined>} env
 */
export function selectsIdentity(env: Record<string, string | undefined>): boolean;
