declare const _exports: {
    issueSelectionPath: typeof issueSelectionPath;
    issuedPath: typeof issuedPath;
    issuedPaths: Set<string>;
    kmsEndpoint: typeof kmsEndpoint;
    plainUrl: typeof plainUrl;
    selectionPaths: Set<string>;
    withPath: typeof withPath;
};
export = _exports;
/**
 * Hands out a path of the same role that `environmentOf` never has, by escaping the account's first digit.
 * @param {string} path
 */
declare function issueSelectionPath(path: string): string;
/**
 * Returns the role's path in a URL if this process has handed it out, or else an empty string.
 * @param {string} url
 */
declare function issuedPath(url: string): string;
/**
 * Returns a URL with a role's path, in place of the one that it may have.
 * @param {string} url
 * @param {string} path
 */
declare function withPath(url: string, path: string): string;
/**
 * Returns a URL without the path of a role that this process has handed out.
 * @param {string} url
 */
declare function plainUrl(url: string): string;
/**
 * Returns the URL that an environment gives KMS clients, or an empty string.
 * @param {Record<string, string | undefined>} env
 */
declare function kmsEndpoint(env: Record<string, string | undefined>): string;
