/** Changes to environment variables that can be undone. */
'use strict';

const vm = process.getBuiltinModule('node:vm');

/**
 * The process outside a test framework's sandbox. Jest gives each test file a copy of `process`, but a child process
 * inherits the environment of the original.
 * @type {NodeJS.Process}
 */
const realProcess = vm.runInThisContext('process');

/** Sets variables in `process`, and in the real process if that is another one. */
class Override {
  /** @type {Map<NodeJS.Process, Map<string, string | undefined>>} */
  #originals = new Map([process, realProcess].map((owner) => [owner, new Map()]));

  /** @param {Record<string, string | null | undefined>} settings A missing value unsets a variable. */
  set(settings) {
    for (const [owner, values] of this.#originals) {
      for (const [name, value] of Object.entries(settings)) {
        if (!values.has(name)) values.set(name, owner.env[name]);
        assign(owner, name, value);
      }
    }
  }

  /**
   * Returns whether a variable has been set since the last `undo`.
   * @param {string} name
   */
  has(name) {
    return Boolean(this.#originals.get(process)?.has(name));
  }

  /**
   * Restores the original values.
   * @param {string[]} [names] The variables to restore (default: all).
   */
  undo(names) {
    for (const [owner, values] of this.#originals) {
      for (const name of names ?? [...values.keys()]) {
        if (values.has(name)) assign(owner, name, values.get(name));
        values.delete(name);
      }
    }
  }
}

/**
 * @param {NodeJS.Process} owner
 * @param {string} name
 * @param {string | null | undefined} value
 */
function assign({ env }, name, value) {
  if (value == null) delete env[name];
  else env[name] = value;
}

exports.Override = Override;
exports.realProcess = realProcess;
