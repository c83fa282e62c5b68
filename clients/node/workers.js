/**
 * Makes each new worker thread load `in-worker.js` before its own code.
 *
 * A module may have taken the `Worker` class before the fixture was loaded, so its options are out of reach. But every
 * worker receives its code in a message, which this module rewrites.
 */
'use strict';

const fs = require('node:fs');
const path = require('node:path');
const { pathToFileURL } = require('node:url');
const { Script } = require('node:vm');
const { MessagePort } = require('node:worker_threads');

/**
 * The fields of that message that name the code. Node.js defines them in `lib/internal/worker.js`.
 * @typedef {object} Entry
 * @property {string} filename A path, the code itself or a `data:` URL.
 * @property {false | 'classic' | 'data-url' | 'internal'} doEval Which of these it is.
 * @property {{ source?: string, type: string }} [webWorkerData] Present for a Web Worker.
 */

const PRELUDE = path.join(__dirname, 'in-worker.js');

/** An expression that loads the prelude, in a script or a module. */
const REQUIRE = `process.getBuiltinModule('module').createRequire(${JSON.stringify(PRELUDE)})('./in-worker.js')`;

/** A declaration that loads the prelude before a module's other imports. */
const IMPORT = `import ${JSON.stringify(pathToFileURL(PRELUDE))};`;

const MODULE_DECLARATION = /(^|[;}/])\s*(import|export)\s*[\s{*'"]/m;

/**
 * Patches Node.js for the rest of the thread's life.
 * @param {() => boolean} isGuarded Returns whether a worker that starts now needs the prelude.
 */
function interceptWorkers(isGuarded) {
  const { postMessage } = MessagePort.prototype;
  MessagePort.prototype.postMessage = function (/** @type {any[]} */ ...args) {
    const [message] = args;
    const startsWorker = message?.type === 'loadScript' && message.mainThreadPort instanceof MessagePort;
    if (startsWorker && isGuarded()) Object.assign(message, withPrelude(message));
    return Reflect.apply(postMessage, this, args);
  };
}

/**
 * @param {Entry} entry
 * @returns {Partial<Entry>} The fields to replace.
 */
function withPrelude({ filename, doEval, webWorkerData }) {
  if (webWorkerData) {
    const { source = fs.readFileSync(filename, 'utf8'), type } = webWorkerData;
    return { doEval: 'classic', webWorkerData: { ...webWorkerData, source: prepend(source, type === 'module') } };
  }
  switch (doEval) {
    case false:
      return { doEval: 'classic', filename: `${REQUIRE}.runMain(${JSON.stringify(filename)})` };
    case 'classic':
      return { filename: prepend(filename) };
    case 'data-url':
      return { filename: `data:text/javascript,${encodeURIComponent(`${IMPORT}import ${JSON.stringify(filename)}`)}` };
    default:
      // The thread of the module loader's hooks runs only code of Node.js as its entry.
      return {};
  }
}

/**
 * Returns code that loads the prelude first. It keeps its line numbers, and its declarations cannot hide a global
 * variable from the prelude.
 * @param {string} source
 * @param {boolean} [isModule] By default, Node.js decides by the syntax.
 */
function prepend(source, isModule = false) {
  if (!isModule && isScript(source)) return `${REQUIRE};(0, eval)(${JSON.stringify(source)})`;
  const code = source.replace(/^#!/, '//');
  // The remaining code is TypeScript, or a module that imports nothing.
  return isModule || MODULE_DECLARATION.test(code) ? IMPORT + code : `${REQUIRE};{${code}\n}`;
}

/** @param {string} source */
function isScript(source) {
  try {
    new Script(source);
    return true;
  } catch {
    return false;
  }
}

module.exports = { interceptWorkers };
