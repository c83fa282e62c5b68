declare const _exports: {
    rememberFailure: typeof rememberFailure;
    requestIds: typeof requestIds;
};
export = _exports;
/**
 * Remembers the error of a request, because Jest's `resolves` keeps only its name and message.
 * @param {any} error
 */
declare function rememberFailure(error: any): void;
/**
 * Returns the request IDs of some errors, of their causes and of the members of an `AggregateError`, outermost first.
 * @param {unknown[]} errors
 * @returns {string[]}
 */
declare function requestIds(errors: unknown[]): string[];
