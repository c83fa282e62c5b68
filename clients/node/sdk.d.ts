declare const _exports: {
    addHeaders: typeof addHeaders;
    holdRequests: typeof holdRequests;
    patchSdk: typeof patchSdk;
    redirectClients: typeof redirectClients;
    unlessAws: typeof unlessAws;
};
export = _exports;
export type Redirect = (service: string, url: string | undefined, isExplicit: boolean) => string | undefined;
/**
 * Applies `choose` to the clients of every copy of the SDK. Without an argument, stops redirecting.
 * @param {Redirect} [choose]
 */
declare function redirectClients(choose?: Redirect): void;
/**
 * Makes requests wait until a cluster is ready, or has failed to start. Returns its argument.
 * @template T
 * @param {Promise<T>} start
 */
declare function holdRequests<T>(start: Promise<T>): Promise<T>;
/** Patches every copy of the SDK, also one that is loaded later, before its first request. */
declare function patchSdk(): void;
/**
 * Returns a client's own endpoint in the form that `Redirect` takes.
 * @param {string | undefined} endpoint
 */
declare function unlessAws(endpoint: string | undefined): string | undefined;
/**
 * Makes a client send those of the headers that have a value.
 * @param {any} client
 * @param {Record<string, string | undefined>} headers
 */
declare function addHeaders(client: any, headers: Record<string, string | undefined>): void;
