/**
 * Returns the endpoint to use in place of a client's own, if any. `url` is undefined for an endpoint of AWS, and
 * `isExplicit` is true if the client has an `endpoint` option.
 */
export type Redirect = (service: string, url: string | undefined, isExplicit: boolean) => string | undefined;
/** The endpoint of a cluster that has not started. Nothing listens on this port. */
export const DEAD_ENDPOINT: "http://127.0.0.1:1";
/**
 * Makes a client send those of the headers that have a value.
 * @param {any} client
 * @param {Record<string, string | undefined>} headers
 */
export function addHeaders(client: any, headers: Record<string, string | undefined>): void;
/**
 * Makes requests wait until a cluster is ready, or has failed to start. Returns its argument.
 * @param {Promise<void>} start
 */
export function holdRequests(start: Promise<void>): Promise<void>;
/** Patches every copy of the SDK, also one that is loaded later, before its first request. */
export function patchSdk(): void;
/**
 * Applies `choose` to the clients of every copy of the SDK. Without an argument, stops redirecting.
 * @param {Redirect} [choose]
 */
export function redirectClients(choose?: Redirect): void;
/**
 * Returns a client's own endpoint in the form that `Redirect` takes.
 * @param {string | undefined} endpoint
 */
export function unlessAws(endpoint: string | undefined): string | undefined;
