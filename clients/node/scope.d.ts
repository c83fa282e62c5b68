declare const _exports: {
    createScope: typeof createScope;
    extractCallback: typeof extractCallback;
    rejectCallbacks: typeof rejectCallbacks;
    runScope: typeof runScope;
};
export = _exports;
/**
 * Returns a handle that calls `end` when it is cleared or disposed. After `end` has succeeded, clearing does nothing.
 * @param {() => Promise<void>} end
 * @returns {import('./index.js').Scope}
 */
declare function createScope(end: () => Promise<void>): import('./index.js').Scope;
/**
 * Runs `callback`, clears the scope, and returns the callback's result. Without a callback, returns the scope.
 * @template {import('./index.js').Scope} S
 * @param {S} scope
 * @param {((scope: S) => unknown) | undefined} callback
 * @returns {Promise<any>}
 */
declare function runScope<S extends import('./index.js').Scope>(scope: S, callback: ((scope: S) => unknown) | undefined): Promise<any>;
/**
 * Returns the callback among a method's arguments, wherever it is, followed by the other arguments.
 * @param {unknown[]} args
 * @returns {[((scope: any) => unknown) | undefined, ...any[]]}
 */
declare function extractCallback(args: unknown[]): [((scope: any) => unknown) | undefined, ...any[]];
/**
 * Makes asynchronous methods fail if they get a callback, which they would otherwise skip with all its assertions.
 * @param {any} prototype
 * @param {string[]} names
 */
declare function rejectCallbacks(prototype: any, names: string[]): void;
