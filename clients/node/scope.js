/** Scopes, which last for a callback or until their handle is cleared. */
'use strict';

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
  return { clear, [Symbol.asyncDispose]: clear };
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

/**
 * Returns the callback among a method's arguments, wherever it is, followed by the other arguments.
 * @param {unknown[]} args
 * @returns {[((scope: any) => unknown) | undefined, ...any[]]}
 */
function extractCallback(args) {
  const callbacks = /** @type {((scope: any) => unknown)[]} */ (args.filter(isCallback));
  if (callbacks.length > 1) throw new TypeError(`a scope takes one callback, but got ${callbacks.length}: combine them`);
  return [callbacks[0], ...args.filter((argument) => !isCallback(argument))];
}

/**
 * Makes asynchronous methods fail if they get a callback, which they would otherwise skip with all its assertions.
 * @param {any} prototype
 * @param {string[]} names
 */
function rejectCallbacks(prototype, names) {
  for (const name of names) {
    const method = prototype[name];
    prototype[name] = async function (/** @type {unknown[]} */ ...args) {
      if (args.some(isCallback)) throw new TypeError(`${name} takes no callback: await it, and then run that code`);
      return method.apply(this, args);
    };
  }
}

/**
 * A method that serves as a hook of Vitest receives the test's context, which is a function too.
 * @param {unknown} argument
 */
function isCallback(argument) {
  return typeof argument === 'function' && !('task' in argument);
}

module.exports = { createScope, extractCallback, rejectCallbacks, runScope };
