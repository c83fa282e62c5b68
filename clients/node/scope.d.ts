/**
 * Returns a handle that calls `end` when it is cleared or disposed. After `end` has succeeded, clearing does nothing.
 * @param {() => Promise<void>} end
 * @returns {import('./index.js').Scope}
 */
export function createScope(end: () => Promise<void>): import("./index.js").Scope;
/**
 * Runs `callback`, clears the scope, and returns the callback's result. Without a callback, returns the scope.
 * @template {import('./index.js').Scope} S
 * @param {S} scope
 * @param {((scope: S) => unknown) | undefined} callback
 * @returns {Promise<any>}
 */
export function runScope<S extends import("./index.js").Scope>(scope: S, callback: ((scope: S) => unknown) | undefined): Promise<any>;
