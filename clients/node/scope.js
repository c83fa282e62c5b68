/** Scopes, which last for a callback or until their handle is cleared. */
'use strict';

/** The key that `await using` calls. Node.js has `Symbol.asyncDispose` since version 18.18. */
const ASYNC_DISPOSE = Symbol.asyncDispose ?? Symbol.for('Symbol.asyncDispose');

/**
 * Returns a handle that calls `end` when it is cleared or disposed. After `end` has succeeded, clearing does nothing.
 * @param {() => Promise<void>} end
 * @returns {import('./index.js').Scope}
 */
function createScope(end) {
  /** @type {Promise<void> | undefined} */
  let ending;
  const clear = () =>
    (ending ??= end().catch((error) => {
      ending = undefined;
      throw error;
    }));
  return /** @type {any} */ ({ clear, [ASYNC_DISPOSE]: clear });
}

/**
 * Runs `callback`, clears the scope, and returns the callback's result. Without a callback, returns the scope.
 * @template {import('./index.js').Scope} S
 * @param {S} scope
 * @param {((scope: S) => unknown) | undefined} callback
 * @returns {Promise<any>}
 */
async function runScope(scope, callback) {
  if (callback === undefined) return scope;
  let result;
  try {
    result = await callback(scope);
  } catch (error) {
    // A failure to clear the scope must not hide the test's own error.
    await scope.clear().catch(() => {});
    throw error;
  }
  await scope.clear();
  return result;
}

module.exports = { createScope, runScope };
