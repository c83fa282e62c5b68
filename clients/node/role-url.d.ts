export const ENDPOINT_VARIABLES: string[];
/**
 * Hands out a path of the same role that `environmentOf` never has, by escaping the account's first digit.
 * @param {string} path
 */
export function issueSelectionPath(path: string): string;
/**
 * Returns the role's path in a URL if this process has handed it out, or else an empty string.
 * @param {string} url
 */
export function issuedPath(url: string): string;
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
 * Returns a URL without the path of a role that this process has handed out.
 * @param {string} url
 */
export function plainUrl(url: string): string;
/**
 * Those of them that belong to a selection, and so end with it. The paths of `environmentOf` never end.
 * @type {Set<string>}
 */
export const selectionPaths: Set<string>;
/**
 * Returns a URL with a role's path, in place of the one that it may have.
 * @param {string} url
 * @param {string} path
 */
export function withPath(url: string, path: string): string;
