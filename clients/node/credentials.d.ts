export type Provider = (options?: object) => Promise<any>;
/**
 * Makes a client ask for its credentials before each request, instead of keeping its first ones.
 * @param {any} config
 * @param {() => Promise<{ endpoint?: string, isRedirected: boolean, hasFixture: boolean }>} destination
 */
export function adjustCredentials(config: any, destination: () => Promise<{
    endpoint?: string;
    isRedirected: boolean;
    hasFixture: boolean;
}>): void;
/** Makes the clients that have assumed a role assume it again before their next request. */
export function expireSessions(): void;
/**
 * Sets whether a client keeps the credentials of its first request, instead of following `process.env`.
 * @param {boolean} keeps
 */
export function keepClientIdentity(keeps: boolean): void;
