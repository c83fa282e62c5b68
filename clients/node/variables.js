/** Changes to environment variables that can be undone. */
'use strict';

const vm = require('node:vm');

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

  /** @param {Record<string, string | undefined>} settings `undefined` unsets a variable. */
  set(settings) {
    for (const [owner, values] of this.#originals) {
      for (const [name, value] of Object.entries(settings)) {
        if (!values.has(name)) values.set(name, owner.env[name]);
        assign(owner, name, value);
      }
    }
  }

  /** Restores the original values. */
  undo() {
    for (const [owner, values] of this.#originals) {
      values.forEach((value, name) => assign(owner, name, value));
      values.clear();
    }
  }
}

/**
 * @param {NodeJS.Process} owner
 * @param {string} name
 * @param {string | undefined} value
 */
function assign({ env }, name, value) {
  if (value === undefined) delete env[name];
  else env[name] = value;
}

module.exports = { Override, realProcess };
