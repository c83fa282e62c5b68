/**
 * Makes each new worker thread preload `in-worker.js`, the prelude, as if it had the option `--require`.
 *
 * A module may have taken the `Worker` class before the fixture was loaded, so its options are out of reach. But every
 * worker waits for a message with its code, and this module sends another one first. Node.js defines both messages in
 * `lib/internal/main/worker_thread.js`.
 */
'use strict';

const { subscribe } = process.getBuiltinModule('node:diagnostics_channel');
const { errorMonitor } = process.getBuiltinModule('node:events');
const path = process.getBuiltinModule('node:path');
const { MessagePort } = process.getBuiltinModule('node:worker_threads');

const { KeyrumError } = require('./errors.js');

/**
 * Bytes that a worker shares with its parent.
 * @typedef {object} Shared
 * @property {Uint8Array} isOn Whether the test file is guarded.
 * @property {Uint8Array} mayRun Whether the worker has loaded the prelude, or need not have when it comes online.
 */

/** The key under which a worker finds them in its environment data. */
const SHARED = 'keyrum.guard';

const PRELUDE = path.join(__dirname, 'in-worker.js');

/** Makes a worker call `process[stream].push(chunk, encoding)`. That array is its list of `--require` modules. */
const PRELOAD = { type: 'stdioPayload', stream: '_preload_modules', chunks: [{ chunk: PRELUDE, encoding: PRELUDE }] };

const sharedByte = () => new Uint8Array(new SharedArrayBuffer(1));

/**
 * Patches Node.js for the rest of the thread's life.
 * @param {() => Uint8Array | undefined} guardSwitch Returns the byte `isOn`, unless the test file has no guard. A
 *   worker that starts while it is off needs the prelude too, because it may outlast the block that turned it off.
 */
function interceptWorkers(guardSwitch) {
  /** The byte of the next worker that starts. */
  let mayRun = sharedByte();

  const { postMessage } = MessagePort.prototype;
  MessagePort.prototype.postMessage = function (/** @type {any[]} */ ...args) {
    const [message] = args;
    const isOn = message?.type === 'loadScript' && message.mainThreadPort instanceof MessagePort && guardSwitch();
    if (isOn) {
      // The thread of the module loader's hooks is online before its preloads run.
      mayRun[0] = Number(message.isInternal);
      message.environmentData = new Map(message.environmentData).set(SHARED, { isOn, mayRun });
      postMessage.call(this, PRELOAD);
    }
    return Reflect.apply(postMessage, this, args);
  };

  subscribe('worker_threads', (/** @type {any} */ { worker }) => {
    const isOn = guardSwitch();
    if (isOn) requirePrelude(worker, { isOn, mayRun });
    mayRun = sharedByte();
  });
}

/**
 * Fails a worker that cannot load the prelude, with the cause.
 * @param {import('node:worker_threads').Worker} worker
 * @param {Shared} shared
 */
function requirePrelude(worker, { isOn, mayRun }) {
  worker.on(errorMonitor, (/** @type {any} */ error) => {
    if (error?.code !== 'ERR_ACCESS_DENIED' || !String(error.resource).startsWith(__dirname)) return;
    error.message =
      'a worker thread must load the guard that keeps tests away from AWS, because a Keyrum fixture is loaded. Add ' +
      `--allow-fs-read=${__dirname} to its \`execArgv\``;
  });
  worker.once('online', () => {
    if (Atomics.load(mayRun, 0) || !Atomics.load(isOn, 0)) return;
    worker.terminate();
    const cause = `Keyrum cannot keep a worker thread away from AWS on Node.js ${process.version}`;
    worker.emit('error', new KeyrumError(`${cause}. Upgrade Keyrum, or pass \`environment: false\``));
  });
}

module.exports = { SHARED, interceptWorkers, sharedByte };
