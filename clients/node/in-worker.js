/** The prelude of a worker thread that a guarded file starts. A thread has its own classes, and so its own guard. */
'use strict';

const { getEnvironmentData } = process.getBuiltinModule('node:worker_threads');

const { guardWorker } = require('./guard.js');
const { SHARED } = require('./workers.js');

const { isOn, mayRun } = /** @type {import('./workers.js').Shared} */ (getEnvironmentData(SHARED));
guardWorker(isOn);
Atomics.store(mayRun, 0, 1);
