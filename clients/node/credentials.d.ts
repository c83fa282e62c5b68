declare const _exports: {
    adjustCredentials: typeof adjustCredentials;
    expireSessions: typeof expireSessions;
};
export = _exports;
export type Provider = ((options?: object) => Promise<any>) & {
    invalidate?: (rejected: object) => void;
};
/** Makes the clients that have assumed a role assume it again before their next request. */
declare function expireSessions(): void;
/**
 * Makes a client ask for its credentials before each request, instead of keeping its first ones.
 *
 * Returns a function that gives the path of `environmentOf` that applies to a request, from the client's own URL.
 * @param {any} config
 * @param {() => Promise<{ endpoint?: string, isRedirected: boolean, hasFixture: boolean }>} destination
 * @returns {(url: string) => string}
 */
declare function adjustCredentials(config: any, destination: () => Promise<{
    endpoint?: string;
    isRedirected: boolean;
    hasFixture: boolean;
}>): (url: string) => string;
