/**
 * Returns the endpoint to use in place of a client's own, if any. `url` is undefined for an endpoint of AWS, and
 * `isExplicit` is true if the client has an `endpoint` option.
 */
export type Redirect = (service: string, url: string | undefined, isExplicit: boolean) => string | undefined;
/**
 * Makes a client send those of the headers that have a value.
 * @param {any} client
 * @param {Record<string, string | undefined>} headers
 */
export function addHeaders(client: any, headers: Record<string, string | undefined>): void;
/** Patches the copies of the SDK that have been loaded since the last call. */
export function patchSdk(): void;
/** Patches the SDK before a test can import it, so that the test's first calls are adjusted and recorded too. */
export function preloadSdk(): void;
/**
 * Applies `choose` to the clients of every copy of the SDK that is loaded. Without an argument, stops redirecting.
 * @param {Redirect} [choose]
 */
export function redirectClients(choose?: Redirect): void;
