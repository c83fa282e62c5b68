/** Intercepts the start of child processes. */
'use strict';

const { ChildProcess } = process.getBuiltinModule('node:child_process');

const { realProcess } = require('./variables.js');

/** @typedef {Record<string, string | undefined>} Environment */

/** The variable that marks an environment which must get no changes. */
const EXACT = '_EXACT_ENVIRONMENT_FOR_KEYRUM';

/**
 * Replaces the variables of each new child process, until the returned function is called.
 * @param {(env: Environment) => Environment} childVariables
 */
function interceptChildren(childVariables) {
  // All functions of `node:child_process` end in these two, even if the application has already imported them.
  /** @type {any[]} */
  const owners = [ChildProcess.prototype];
  const { noDeprecation } = realProcess;
  try {
    // With `--pending-deprecation`, each thread would warn about this call.
    Reflect.set(realProcess, 'noDeprecation', true);
    owners.push(/** @type {any} */ (realProcess).binding('spawn_sync'));
  } catch {
    // The permission model of Node.js withholds this binding. `asRole` does not depend on it.
  }
  Reflect.set(realProcess, 'noDeprecation', noDeprecation);
  const restorers = owners.map((owner) => {
    const { spawn } = owner;
    owner.spawn = function (/** @type {{ envPairs?: string[] }} */ options, /** @type {unknown[]} */ ...more) {
      const env = options.envPairs && Object.fromEntries(options.envPairs.map((pair) => pair.split(/=(.*)/s)));
      if (env && !env[EXACT]) {
        const entries = Object.entries(childVariables(env));
        options.envPairs = entries.flatMap(([name, value]) => (value === undefined ? [] : `${name}=${value}`));
      }
      return spawn.call(this, options, ...more);
    };
    return () => void (owner.spawn = spawn);
  });
  return () => restorers.forEach((restore) => restore());
}

module.exports = { EXACT, interceptChildren };
