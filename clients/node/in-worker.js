/** The first module of a worker thread that a guarded file starts. A thread has its own classes, and so its own guard. */
'use strict';

const Module = require('node:module');

const { guardWorker } = require('./guard.js');
const { patchSdk } = require('./sdk.js');

guardWorker();
patchSdk();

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

module.exports = { runMain };
