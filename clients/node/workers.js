/**
 * Makes each new worker thread load `in-worker.js`, the prelude, before its entry point.
 *
 * A module may have taken the `Worker` class before the fixture was loaded, so its options are out of reach. But every
 * worker receives its code in a message, which this module rewrites.
 */
'use strict';

const fs = process.getBuiltinModule('node:fs');
const Module = process.getBuiltinModule('node:module');
const path = process.getBuiltinModule('node:path');
const { pathToFileURL } = process.getBuiltinModule('node:url');
const { Script } = process.getBuiltinModule('node:vm');
const { MessagePort, setEnvironmentData } = process.getBuiltinModule('node:worker_threads');

/**
 * The fields of that message that name the code. Node.js defines them in `lib/internal/worker.js`.
 * @typedef {object} Entry
 * @property {string} filename A path, the code itself or a `data:` URL.
 * @property {false | 'classic' | 'data-url' | 'internal'} doEval Which of these it is.
 * @property {{ source?: string, type: string, url: string }} [webWorkerData] Present for a Web Worker.
 */

const PRELUDE = path.join(__dirname, 'in-worker.js');

/** An expression that loads the prelude, in a script or a module. */
const REQUIRE = `process.getBuiltinModule('module').createRequire(${JSON.stringify(PRELUDE)})('./in-worker.js')`;

/** A declaration that loads the prelude before a module's other imports. */
const IMPORT = `import ${JSON.stringify(pathToFileURL(PRELUDE))};`;

/** The key under which a worker finds the state of its guard. */
const STATE = 'keyrum.guard';

/**
 * Patches Node.js for the rest of the thread's life.
 * @param {() => unknown} guardState Returns the value to share with a new worker, or undefined if it needs no guard.
 */
function interceptWorkers(guardState) {
  const { postMessage } = MessagePort.prototype;
  MessagePort.prototype.postMessage = function (/** @type {any[]} */ ...args) {
    const [message] = args;
    const startsWorker = message?.type === 'loadScript' && message.mainThreadPort instanceof MessagePort;
    const state = startsWorker && guardState();
    if (state) {
      setEnvironmentData(STATE, state);
      Object.assign(message, withPrelude(message));
    }
    return Reflect.apply(postMessage, this, args);
  };
}

/**
 * @param {Entry} entry
 * @returns {Partial<Entry>} The fields to replace.
 */
function withPrelude({ filename, doEval, webWorkerData }) {
  if (webWorkerData) {
    // The worker reports a missing file as an event.
    if (doEval === false && !fs.existsSync(filename)) return {};
    const { source = fs.readFileSync(filename, 'utf8'), type, url } = webWorkerData;
    const guarded = type === 'module' ? guardedModule(source) : guardedScript(source, url);
    return { doEval: 'classic', webWorkerData: { ...webWorkerData, source: guarded } };
  }
  switch (doEval) {
    case false:
      return { doEval: 'classic', filename: `${REQUIRE}.runMain(${JSON.stringify(filename)})` };
    case 'classic': {
      const script = asScript(filename);
      return { filename: script === undefined ? guardedModule(filename) : guardedScript(script, '[worker eval]') };
    }
    case 'data-url':
      return { filename: `data:text/javascript,${encodeURIComponent(`${IMPORT}import ${JSON.stringify(filename)}`)}` };
    default:
      // The thread of the module loader's hooks has an entry point inside Node.js.
      return {};
  }
}

/**
 * The script stays separate, because its declarations could hide a global variable from the prelude.
 * @param {string} source
 * @param {string} name
 */
function guardedScript(source, name) {
  return `${REQUIRE}.runScript(${JSON.stringify(source)}, ${JSON.stringify(name)})`;
}

/** @param {string} source */
function guardedModule(source) {
  return IMPORT + source.replace(/^#!/, '//');
}

/**
 * Returns evaluated code without its types, or undefined if it is not a script.
 * @param {string} source
 */
function asScript(source) {
  try {
    new Script(source);
    return source;
  } catch (error) {
    if (String(error).includes('outside a module')) return undefined;
  }
  try {
    const script = Module.stripTypeScriptTypes(source);
    new Script(script);
    return script;
  } catch {
    // The worker runs the code as a module, or reports its syntax error.
    return undefined;
  }
}

module.exports = { STATE, interceptWorkers };
