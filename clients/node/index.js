/**
 * Starts and controls a Keyrum cluster in tests.
 *
 * This is a CommonJS module, because Jest loads only CommonJS by default. It also works with `import`.
 */
'use strict';

const { execFile, spawn } = require('node:child_process');
const { randomUUID } = require('node:crypto');
const fs = require('node:fs');
const http = require('node:http');
const os = require('node:os');
const path = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');

/** How many lines of the cluster's output to show after a failure. */
const LINES_SHOWN = 40;

/** The polling interval, in milliseconds. */
const LOOK_EVERY = 5;

/** How long to wait for a graceful shutdown, in milliseconds. */
const STOP_LIMIT = 10_000;

/**
 * One node's ID, addresses, data directory and process ID.
 * @typedef {{ id: number, api: string, peer: string, admin: string, data: string, pid: number }} Node
 */

/**
 * The addresses of the cluster's endpoint and nodes.
 * @typedef {{ endpoint: string, regions: Record<string, { nodes: Node[] }> }} Facts
 */

/**
 * @typedef {object} Options
 * @property {string[]} [regions] Region names (default: us-east-1, eu-west-1). Unsigned requests go to the first.
 * @property {number} [nodes] The number of nodes in each Region (default: 1). Use 3 to test failover.
 * @property {string[]} [flags] Additional flags for `keyrum dev`, such as `['--seed', 'seed.yaml']`.
 * @property {string} [program] The path of the `keyrum` binary (default: the result of `findProgram()`).
 * @property {number} [startLimit] The startup timeout in milliseconds (default: 60,000).
 */

/**
 * Selects the requests that `Cluster.answer` affects. By default, all requests are affected.
 * @typedef {object} Calls
 * @property {string[]} [operations] Affect only these operations, such as `['Decrypt']`.
 * @property {number} [times] Affect only this many matching requests.
 * @property {number} [share] Affect only this fraction of matching requests, such as 0.1.
 * @property {string} [key] Affect only requests for the key with this ID, ARN or alias.
 * @property {string} [caller] Affect only requests from this principal ARN, account or access key ID.
 * @property {string} [region] Affect only requests in this Region.
 * @property {boolean} [afterChange] Execute each request before injecting the fault, so that a write takes effect.
 */

/** Keyrum failed to start, or a Keyrum command failed. */
class KeyrumError extends Error {
  name = 'KeyrumError';
}

/**
 * Returns the path of the `keyrum` binary, trying `named`, KEYRUM_BIN, this package's copy and PATH in order.
 * @param {string} [named]
 * @returns {string}
 */
function findProgram(named = process.env.KEYRUM_BIN) {
  if (named) {
    if (isProgram(named)) return path.resolve(named);
    throw new KeyrumError(
      `${named} is not an executable file: set the \`program\` option or KEYRUM_BIN to the path of the keyrum binary`,
    );
  }
  const inside = path.join(__dirname, 'bin', 'keyrum');
  const onPath = (process.env.PATH ?? '').split(path.delimiter).map((folder) => path.join(folder, 'keyrum'));
  const found = [inside, ...onPath].find(isProgram);
  if (found) return found;
  throw new KeyrumError(
    'cannot find the keyrum binary, and this package was installed without it. Run `cargo build --release ' +
      '--package keyrum` in the Keyrum repository, then add target/release to PATH or set KEYRUM_BIN to the binary',
  );
}

/** @param {string} file */
function isProgram(file) {
  try {
    fs.accessSync(file, fs.constants.X_OK);
    return fs.statSync(file).isFile();
  } catch {
    return false;
  }
}

/**
 * A Keyrum cluster in a child process. It stops when you call `stop`, or when this process exits or is killed.
 *
 * Specify a node by Region and ID, such as `us-east-1/2`. Use `us-east-1/leader` for the Region's current leader.
 */
class Cluster {
  /** @type {Options} */
  #options;
  /** @type {import('node:child_process').ChildProcess | undefined} */
  #process;
  /** @type {Facts | undefined} */
  #facts;
  /** @type {number | undefined} */
  #output;
  /** @type {{ destroy(): void }[]} */
  #clients = [];

  /** @param {Options} [options] */
  constructor(options = {}) {
    this.#options = options;
  }

  /**
   * Starts a cluster.
   * @param {Options} [options]
   * @returns {Promise<Cluster>}
   */
  static start(options) {
    return new Cluster(options).start();
  }

  /**
   * Starts the cluster and waits until it accepts requests.
   * @returns {Promise<this>}
   */
  async start() {
    if (this.isRunning) return this;
    await this.stop();
    const { regions = [], nodes = 1, flags = [], program, startLimit = 60_000 } = this.#options;
    const found = findProgram(program);
    const temporary = path.join(os.tmpdir(), `keyrum-${randomUUID()}`);
    // Keyrum removes the ready file when it stops.
    const ready = `${temporary}.json`;
    const args = ['dev', '--port', '0', '--ready-file', ready, '--until-stdin-closes', '--nodes', String(nodes)];
    if (regions.length > 0) args.push('--regions', regions.join(','));
    if (!flags.includes('--data')) args.push('--ephemeral');
    // Unlink the output file immediately, so that nothing is left behind if this process is killed.
    const output = fs.openSync(temporary, 'wx+', 0o600);
    fs.unlinkSync(temporary);
    this.#output = output;
    // Keyrum stops when its standard input closes, which happens when this process exits.
    const child = spawn(found, [...args, ...flags], { stdio: ['pipe', output, output] });
    this.#process = child;
    /** @type {Error | undefined} */
    let failed;
    child.on('error', (error) => (failed = error));
    // Neither the child nor its pipe should keep this process alive.
    child.unref();
    /** @type {import('node:net').Socket} */ (child.stdin).unref();
    const deadline = Date.now() + startLimit;
    while (!fs.existsSync(ready)) {
      const ended = failed !== undefined || !this.isRunning;
      if (ended || Date.now() > deadline) {
        const said = failed?.message ?? this.output();
        await this.stop();
        const why = ended ? 'failed to start' : `was not ready within ${startLimit} ms (startLimit)`;
        throw new KeyrumError(`the Keyrum cluster ${why}. Its output ends with:\n${said}`);
      }
      await sleep(LOOK_EVERY);
    }
    this.#facts = JSON.parse(fs.readFileSync(ready, 'utf8'));
    return this;
  }

  /** Stops the cluster and destroys its clients. The cluster's data is deleted unless `flags` includes `--data`. */
  async stop() {
    const child = this.#process;
    this.#process = undefined;
    this.#facts = undefined;
    this.#clients.splice(0).forEach((client) => client.destroy());
    if (child?.pid !== undefined && child.exitCode === null && child.signalCode === null) {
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

  /** Stops the cluster at the end of an `await using` block. */
  async [Symbol.asyncDispose ?? Symbol.for('Symbol.asyncDispose')]() {
    await this.stop();
  }

  /** Whether the cluster's process is running. */
  get isRunning() {
    const child = this.#process;
    return child?.pid !== undefined && child.exitCode === null && child.signalCode === null;
  }

  /**
   * The addresses of the cluster's endpoint and nodes.
   * @returns {Facts}
   */
  get facts() {
    if (this.#facts) return this.#facts;
    throw new KeyrumError('the cluster is not started: call `await cluster.start()` first');
  }

  /** The endpoint URL, which serves all Regions. */
  get endpoint() {
    return this.facts.endpoint;
  }

  /** The names of the cluster's Regions. */
  get regions() {
    return Object.keys(this.facts.regions);
  }

  /**
   * Environment variables that point a child process's AWS clients and `keyrum` commands at this cluster.
   * @returns {Record<string, string>}
   */
  get environment() {
    const region = this.regions[0];
    // A node's directory is DATA/REGION/node-ID.
    const data = path.dirname(path.dirname(this.facts.regions[region].nodes[0].data));
    return {
      AWS_ENDPOINT_URL_KMS: this.endpoint,
      AWS_ENDPOINT_URL_STS: this.endpoint,
      AWS_REGION: region,
      AWS_DEFAULT_REGION: region,
      AWS_ACCESS_KEY_ID: 'test',
      AWS_SECRET_ACCESS_KEY: 'test',
      KEYRUM_DATA: data,
    };
  }

  /**
   * Creates an AWS SDK client, as in `cluster.client(KMSClient, { region: 'eu-west-1' })`. The client is destroyed
   * when the cluster stops.
   * @template {{ destroy(): void }} C
   * @template {object} S
   * @param {new (settings: S) => C} Client
   * @param {Partial<S>} [more] Additional client settings. `region` defaults to the cluster's first Region.
   * @returns {C}
   */
  client(Client, more) {
    const settings = {
      endpoint: this.endpoint,
      region: this.regions[0],
      credentials: { accessKeyId: 'test', secretAccessKey: 'test' },
      ...more,
    };
    const client = new Client(/** @type {S} */ (/** @type {unknown} */ (settings)));
    this.#clients.push(client);
    return client;
  }

  /**
   * Runs a `keyrum` command against this cluster, such as `('fault', 'delay', '50ms', 'us-east-1')`.
   * @param {...string} args
   * @returns {Promise<string>} The command's standard output.
   */
  command(...args) {
    const program = findProgram(this.#options.program);
    const env = { ...process.env, ...this.environment };
    return new Promise((resolve, reject) => {
      const child = execFile(program, args, { env }, (error, stdout, stderr) => {
        if (error) reject(new KeyrumError(stderr.trim() || error.message));
        else resolve(stdout);
      });
      child.stdin?.end();
    });
  }

  /**
   * Advances every Region's clock, and waits for the rotations and deletions that become due.
   * @param {string} by A duration, such as `8d`.
   */
  async advance(by) {
    await this.command('clock', 'advance', by);
  }

  /**
   * Kills a node as if it had crashed. `restart` or `heal` brings it back with all acknowledged writes.
   * @param {string} node
   */
  async kill(node) {
    await this.command('cluster', 'kill', node);
  }

  /**
   * Restarts a node.
   * @param {string} node
   */
  async restart(node) {
    await this.command('cluster', 'restart', node);
  }

  /**
   * Pauses a node. Its connections stay open, but it stops responding.
   * @param {string} node
   */
  async pause(node) {
    await this.command('cluster', 'pause', node);
  }

  /**
   * Resumes a paused node.
   * @param {string} node
   */
  async resume(node) {
    await this.command('cluster', 'resume', node);
  }

  /**
   * Partitions a node from all other nodes, a Region from all other Regions, or `party` from `other`.
   * @param {string} party
   * @param {string} [other]
   */
  async cut(party, other) {
    await this.command('fault', 'cut', party, ...(other ? [other] : []));
  }

  /**
   * Injects an error, a delay or a missing response into matching requests, until `heal` or `reset`. For example,
   * `answer('ThrottlingException', { operations: ['Decrypt'], times: 3 })` throttles the next three Decrypt requests.
   * @param {string} how An error name, a delay such as `slow=300ms`, or `silence` for no response.
   * @param {Calls} [calls]
   */
  async answer(how, calls = {}) {
    const { operations = [], afterChange = false, ...only } = calls;
    const given = Object.entries(only).filter(([, value]) => value !== undefined);
    const flags = given.map(([name, value]) => `--${name}=${value}`);
    if (afterChange) flags.push('--after-change');
    await this.command('fault', 'answer', how, ...operations, ...flags);
  }

  /** Clears all injected faults, restarts killed nodes and resumes paused nodes. */
  async heal() {
    await this.command('fault', 'heal');
  }

  /** Restores the cluster's initial state: deletes all keys, clears all faults and starts all nodes. */
  async reset() {
    const deadline = Date.now() + (this.#options.startLimit ?? 60_000);
    let answer = await post(`${this.endpoint}/_keyrum/reset`);
    // Retry while another reset is in progress.
    while (answer.status === 409 && Date.now() < deadline) {
      await sleep(LOOK_EVERY);
      answer = await post(`${this.endpoint}/_keyrum/reset`);
    }
    if (answer.status !== 200) throw new KeyrumError(`failed to reset the cluster: ${answer.body.trim()}`);
  }

  /**
   * Polls `condition` until it returns a truthy value, and returns that value.
   *
   * AWS client errors are retried, because requests can fail until a new leader is elected.
   * @template T
   * @param {() => T | Promise<T>} condition
   * @param {number} [within] The timeout in milliseconds (default: 10,000).
   * @returns {Promise<T>}
   */
  async waitFor(condition, within = 10_000) {
    const deadline = Date.now() + within;
    for (;;) {
      let failed;
      try {
        const value = await condition();
        if (value) return value;
      } catch (error) {
        // The AWS SDK adds `$metadata` to every request error.
        if (!(error instanceof Error && '$metadata' in error)) throw error;
        failed = error;
      }
      if (Date.now() > deadline) {
        throw Object.assign(new KeyrumError(`the condition was not met within ${within} ms`), { cause: failed });
      }
      await sleep(LOOK_EVERY);
    }
  }

  /** Returns the last 40 lines of the cluster's output. */
  output() {
    if (this.#output === undefined) return '';
    // A positional read leaves the file offset, at which Keyrum writes, unchanged.
    const bytes = Buffer.alloc(fs.fstatSync(this.#output).size);
    const length = fs.readSync(this.#output, bytes, 0, bytes.length, 0);
    return bytes.toString('utf8', 0, length).trimEnd().split('\n').slice(-LINES_SHOWN).join('\n');
  }
}

/**
 * Sends a POST request. Avoids `fetch`, which some test environments lack.
 * @param {string} url
 * @returns {Promise<{ status: number | undefined, body: string }>}
 */
function post(url) {
  return new Promise((resolve, reject) => {
    const request = http.request(url, { method: 'POST', agent: false }, (answer) => {
      let body = '';
      answer.setEncoding('utf8');
      answer.on('data', (part) => (body += part));
      answer.on('end', () => resolve({ status: answer.statusCode, body }));
    });
    request.on('error', reject);
    request.end();
  });
}

module.exports = { Cluster, KeyrumError, findProgram };
