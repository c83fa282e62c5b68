/**
 * Reports the rejections that reach a test's own function. A `catch` leaves no trace, but each `await` and `then`
 * derives a promise from another, and the stack at that moment shows who is waiting.
 */
'use strict';

const { inspect } = process.getBuiltinModule('node:util');
const { promiseHooks } = process.getBuiltinModule('node:v8');

/** The files that call a test's function. Vitest's has a generated name, so its fixture finds that file at run time. */
const RUNNER = /^node:internal\/test_runner\/test$|node_modules\/(jest-circus|jest-each)\//;

/** The other files that act for their caller. Built-in functions have no file. */
const TRANSPARENT = /^$|^node:(assert|async_hooks|internal\/promise_hooks)$|node_modules\/(@?vitest|expect|chai)\//;

/** Enough frames to lead through an assertion library to the runner. */
const FRAMES_MAX = 12;

/** Limits the time that reading stacks adds to a test. */
const PROMISES_MAX = 50_000;

/**
 * Watches the promises that tests wait for, until the returned function is called.
 * @param {string | undefined} runnerFile A further file that calls a test's function.
 * @param {(error: unknown, previous: unknown) => void} onRejection `previous` is the error of the wait from which the
 *   rejected promise was derived, as that of `expect(promise).rejects` is.
 */
function watchRejections(runnerFile, onRejection) {
  const isRunner = (/** @type {NodeJS.CallSite} */ site) => fileOf(site) === runnerFile || RUNNER.test(fileOf(site));
  const tests = new Set();
  /** @type {WeakMap<Promise<unknown>, { awaited: Promise<unknown>, error?: unknown }>} */
  const waits = new WeakMap();
  let count = 0;
  let isListening = false;
  const init = (/** @type {Promise<unknown>} */ derived, /** @type {Promise<unknown> | undefined} */ awaited) => {
    // The wait of a listener would get a listener too, without end.
    if (isListening) return;
    // A test may return a promise that it has derived, for which the runner then waits.
    if (awaited && waits.has(awaited)) return void waits.set(derived, { awaited });
    if (++count > PROMISES_MAX) return;
    const [waiter, caller] = callSites().filter((site) => isRunner(site) || !TRANSPARENT.test(fileOf(site)));
    if (!waiter || isRunner(waiter)) return;
    const id = [fileOf(waiter), waiter.getEnclosingLineNumber(), waiter.getEnclosingColumnNumber()].join();
    // The runner is on the stack only until the test's first `await`.
    if (caller && isRunner(caller) && !/^node:|\/node_modules\//.test(id)) tests.add(id);
    if (awaited && tests.has(id)) waits.set(derived, { awaited });
  };
  const before = (/** @type {Promise<unknown>} */ derived) => {
    const wait = waits.get(derived);
    if (!wait) return;
    const { awaited } = wait;
    const listener = (/** @type {unknown} */ error) => {
      wait.error = error;
      onRejection(error, waits.get(awaited)?.error);
    };
    try {
      // A second listener on a pending promise would cut off asynchronous stack traces.
      const isRejected = inspect(awaited, { depth: 0, customInspect: false }).includes('<rejected>');
      isListening = true;
      if (isRejected) Promise.prototype.then.call(awaited, undefined, listener);
    } catch {
      // A subclass of Promise may refuse the call, and an exception in a hook would end the process.
    }
    isListening = false;
  };
  return promiseHooks.createHook({ init, before });
}

/**
 * Returns the synchronous callers, innermost first.
 * @returns {NodeJS.CallSite[]}
 */
function callSites() {
  const { prepareStackTrace, stackTraceLimit } = Error;
  Error.prepareStackTrace = (_, sites) => sites;
  Error.stackTraceLimit = FRAMES_MAX;
  const sites = /** @type {unknown} */ (new Error().stack);
  Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  return (Array.isArray(sites) ? sites : []).filter((site) => !site.isAsync() && fileOf(site) !== __filename);
}

/** @param {NodeJS.CallSite} site */
function fileOf(site) {
  return site.getFileName() ?? '';
}

module.exports = { watchRejections };
