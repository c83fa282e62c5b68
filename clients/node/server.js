/** The process behind a `Cluster`: its own `keyrum dev`, or the cluster of `keyrum lab explore`. */
'use strict';

const { spawn } = process.getBuiltinModule('node:child_process');
const { randomUUID } = process.getBuiltinModule('node:crypto');
const fs = process.getBuiltinModule('node:fs');
const os = process.getBuiltinModule('node:os');
const path = process.getBuiltinModule('node:path');
const { performance } = process.getBuiltinModule('node:perf_hooks');
const { setTimeout: sleep } = process.getBuiltinModule('node:timers/promises');

const { acceptsUnknownKey } = require('./control.js');
const { KeyrumError } = require('./errors.js');
const { devFlags, enforcesIam } = require('./flags.js');
const { findProgram } = require('./program.js');

/** How many lines of the cluster's output to show after a failure. */
const LINES_SHOWN = 40;

/** The polling interval, in milliseconds. */
const POLL_INTERVAL = 5;

/** The default startup timeout, in milliseconds. */
const START_LIMIT = 60_000;

/** How long to wait for a graceful shutdown, in milliseconds. */
const STOP_LIMIT = 10_000;

/** A `keyrum dev` child process. It stops when this process exits or is killed. */
class DevServer {
  /** @type {import('node:child_process').ChildProcess | undefined} */
  #child;
  /** @type {number | undefined} */
  #output;

  /**
   * Starts the process, and returns the contents of its ready file.
   * @param {import('./index.js').Options} options
   * @returns {Promise<import('./index.js').Facts>}
   */
  async start(options) {
    const { program, startLimit = START_LIMIT } = options;
    const found = findProgram(program);
    const temporary = path.join(os.tmpdir(), `keyrum-${randomUUID()}`);
    // Keyrum removes the ready file when it stops.
    const ready = `${temporary}.json`;
    const args = ['dev', '--port', '0', '--ready-file', ready, '--until-stdin-closes', ...devFlags(options)];
    // Unlink the output file immediately, so that nothing is left behind if this process is killed.
    const output = fs.openSync(temporary, 'wx+', 0o600);
    fs.unlinkSync(temporary);
    this.#output = output;
    // Keyrum stops when its standard input closes, which happens when this process exits.
    // Its own process group hides it from the terminal's Ctrl-C, after which a teardown still needs it.
    const child = spawn(found, args, { env: process.env, detached: true, stdio: ['pipe', output, output] });
    this.#child = child;
    /** @type {Error | undefined} */
    let failed;
    child.on('error', (error) => (failed = error));
    // Neither the child nor its pipe should keep this process alive.
    child.unref();
    /** @type {import('node:net').Socket} */ (child.stdin).unref();
    const deadline = performance.now() + startLimit;
    while (!fs.existsSync(ready)) {
      const ended = failed !== undefined || !this.isRunning;
      if (ended || performance.now() > deadline) {
        const tail = failed?.message ?? this.output();
        await this.stop();
        const why = ended ? 'failed to start' : `was not ready within ${startLimit} ms (startLimit)`;
        throw new KeyrumError(`the Keyrum cluster ${why}. Its output ends with:\n${tail}`);
      }
      await sleep(POLL_INTERVAL);
    }
    return readFacts(ready);
  }

  /** Stops the process, and waits until it has exited. */
  async stop() {
    const child = this.#child;
    const wasRunning = this.isRunning;
    this.#child = undefined;
    if (child && wasRunning) {
      child.ref();
      const ended = new Promise((resolve) => child.once('exit', resolve));
      child.kill('SIGTERM');
      const late = setTimeout(() => child.kill('SIGKILL'), STOP_LIMIT);
      await ended;
      clearTimeout(late);
    }
    child?.stdin?.destroy();
    if (this.#output !== undefined) fs.closeSync(this.#output);
    this.#output = undefined;
  }

  /** Whether the process is running. */
  get isRunning() {
    const child = this.#child;
    return child?.pid !== undefined && child.exitCode === null && child.signalCode === null;
  }

  /** Returns the last lines of the process's output. */
  output() {
    if (this.#output === undefined) return '';
    // A positional read leaves the file offset, at which Keyrum writes, unchanged.
    const bytes = Buffer.alloc(fs.fstatSync(this.#output).size);
    const length = fs.readSync(this.#output, bytes, 0, bytes.length, 0);
    return bytes.toString('utf8', 0, length).trimEnd().split('\n').slice(-LINES_SHOWN).join('\n');
  }
}

/** The cluster of `keyrum lab explore`. The explorer owns the process and its output. */
class ExplorerServer {
  #readyFile;
  isRunning = false;

  /** @param {string} readyFile */
  constructor(readyFile) {
    this.#readyFile = readyFile;
  }

  /**
   * Returns the contents of the explorer's ready file.
   * @param {import('./index.js').Options} options
   */
  async start(options) {
    let facts;
    try {
      facts = readFacts(this.#readyFile);
    } catch (cause) {
      throw new KeyrumError(`cannot attach to the cluster in KEYRUM_EXPLORE_READY_FILE: ${cause}`, { cause });
    }
    if (options.seedFiles?.length && 'seeded' in facts && !facts.seeded) {
      throw new KeyrumError(
        "the test requires seed files, but the explorer's cluster has none: pass --seed-file to `keyrum lab explore`",
      );
    }
    if (enforcesIam(devFlags(options)) && (await acceptsUnknownKey(facts.endpoint))) {
      throw new KeyrumError(
        "the test requires IAM enforcement, but the explorer's cluster has none: " +
          'pass --enforce-iam to `keyrum lab explore`',
      );
    }
    this.isRunning = true;
    return facts;
  }

  async stop() {}

  output() {
    return '';
  }
}

/**
 * @param {string} readyFile
 * @returns {import('./index.js').Facts}
 */
function readFacts(readyFile) {
  return JSON.parse(fs.readFileSync(readyFile, 'utf8'));
}

exports.DevServer = DevServer;
exports.ExplorerServer = ExplorerServer;
exports.POLL_INTERVAL = POLL_INTERVAL;
exports.START_LIMIT = START_LIMIT;
