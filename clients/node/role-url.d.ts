export const ENDPOINT_VARIABLES: string[];
/**
 * The paths that this process has handed out. Any other one is its user's own choice.
 * @type {Set<string>}
 */
export const issuedPaths: Set<string>;
/**
 * Returns the URL that an environment gives KMS clients, or an empty string.
 * @param {Record<string, string | undefined>} env
 */
export function kmsEndpoint(env: Record<string, string | undefined>): string;
/**
 * Returns a URL without the path of a role that this process has selected.
 * @param {string} url
 */
export function plainUrl(url: string): string;
/**
 * Returns a URL with a role's path, in place of the one that it may have.
 * @param {string} url
 * @param {string} path
 */
export function withPath(url: string, path: string): string;
