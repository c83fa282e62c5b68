/** The prelude of a worker thread that a guarded file starts. A thread has its own classes, and so its own guard. */
'use strict';

const Module = process.getBuiltinModule('node:module');
const vm = process.getBuiltinModule('node:vm');
const { getEnvironmentData } = process.getBuiltinModule('node:worker_threads');

const { guardWorker } = require('./guard.js');
const { STATE } = require('./workers.js');

guardWorker(/** @type {Uint8Array} */ (getEnvironmentData(STATE)));

/**
 * Runs the worker's own file as its main module, without the traces of the evaluated code that calls this function.
 * @param {string} file
 */
function runMain(file) {
  for (const name of ['module', 'exports', 'require', '__dirname', '__filename']) Reflect.deleteProperty(globalThis, name);
  Reflect.deleteProperty(process, '_eval');
  process.argv[1] = file;
  Module.runMain(file);
}

/**
 * @param {string} source
 * @param {string} filename
 */
function runScript(source, filename) {
  vm.runInThisContext(source, { filename, importModuleDynamically: vm.constants.USE_MAIN_CONTEXT_DEFAULT_LOADER });
}

module.exports = { runMain, runScript };
