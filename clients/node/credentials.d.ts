export type Provider = (options?: object) => Promise<any>;
/**
 * Makes a client ask for its credentials before each request, instead of keeping its first ones.
 *
 * Returns a function that gives the path of `environmentOf` that applies to a request, from the client's own URL.
 * @param {any} config
 * @param {() => Promise<{ endpoint?: string, isRedirected: boolean, hasFixture: boolean }>} destination
 * @returns {(url: string) => string}
 */
export function adjustCredentials(config: any, destination: () => Promise<{
    endpoint?: string;
    isRedirected: boolean;
    hasFixture: boolean;
}>): (url: string) => string;
/** Makes the clients that have assumed a role assume it again before their next request. */
export function expireSessions(): void;
/**
 * Sets whether a client keeps the credentials of its first request, instead of following `process.env`.
 * @param {boolean} keeps
 */
export function keepClientIdentity(keeps: boolean): void;
