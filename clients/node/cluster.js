/** The `Cluster` class, through which tests control Keyrum. */
'use strict';

// Every entry point loads this module first.
require('./runtime.js').requireNode();

const { execFile } = process.getBuiltinModule('node:child_process');
const path = process.getBuiltinModule('node:path');
const { performance } = process.getBuiltinModule('node:perf_hooks');
const { setTimeout: sleep } = process.getBuiltinModule('node:timers/promises');

const { ClusterTests } = require('./cluster-tests.js');
const { request } = require('./control.js');
const { expireSessions } = require('./credentials.js');
const { EXACT } = require('./children.js');
const { childGetsAllServices, endpointVariables } = require('./environment.js');
const { chainFacts } = require('./error-facts.js');
const { KeyrumError, forwardWarnings, warn } = require('./errors.js');
const { assertFailover } = require('./failover.js');
const { auditDirectory, extractRole, hasUpstream } = require('./flags.js');
const { InjectedFaults } = require('./injected-faults.js');
const { useProgram } = require('./keyrum-env.js');
const { findProgram } = require('./program.js');
const { fetchReport } = require('./protocol.js');
const { issuedPaths } = require('./role-url.js');
const { Roles, sessionVariables } = require('./roles.js');
const { createScope, extractCallback, rejectCallbacks, runScope } = require('./scope.js');
const { addHeaders, patchSdk } = require('./sdk.js');
const { DevServer, ExplorerServer, POLL_INTERVAL } = require('./server.js');

/** @import { ActiveFault, Call, Calls, Facts, FaultScope, Options, OutageMode, Scope, Step } from './index.js' */
/** @import { FailoverOptions, Session, Workload } from './index.js' */

const OPTIONS = [
  'regions',
  'nodes',
  'seedFiles',
  'seedParameters',
  'enforceIam',
  'flags',
  'program',
  'startLimit',
  'strict',
];

/** The methods that a test could mistake for a scope. */
const WITHOUT_CALLBACK = ['advance', 'heal', 'reset', 'restart', 'restore', 'resume', 'settle', 'snapshot', 'step'];

/**
 * The internals of each cluster that its fixture drives.
 * @type {WeakMap<Cluster, {
 *   roles: Roles, tests: ClusterTests, forgetState: () => Promise<void>,
 *   printEnvironment: (env: NodeJS.ProcessEnv) => Promise<string>
 * }>}
 */
const fixtureInternals = new WeakMap();

/**
 * A Keyrum cluster in a child process. It stops when you call `stop`, or when this process exits or is killed. Ctrl-C
 * does not reach it, so clean-up code can still call it.
 *
 * Specify a node by Region and ID, such as `us-east-1/2`. Use `us-east-1/leader` for the Region's current leader.
 *
 * `answer`, `cut`, `outage`, `lag`, `hold` and `setup` are scopes. With a callback, a scope lasts until the callback
 * has finished, and returns the callback's result. Without a callback, it returns a handle for `await using` or
 * `clear()`. A fault whose handle is ignored lasts until `heal`, `reset` or `restore`. `kill` and `pause` take a
 * callback too.
 *
 * Under `keyrum lab explore`, this class attaches to the explorer's cluster instead of starting a process. It
 * fails to start if it requires IAM enforcement and that cluster has none.
 */
class Cluster {
  /** @type {Options} */
  #options;
  /** @type {DevServer | ExplorerServer | undefined} */
  #server;
  /** @type {Promise<this> | undefined} */
  #starting;
  /** @type {Facts | undefined} */
  #facts;
  /** @type {{ destroy(): void }[]} */
  #clients = [];
  #injected = new InjectedFaults(this, () => this.#server);
  /** The number of open set-up scopes. Unlike a test's phase, one can begin before a test or outlast it. */
  #setupDepth = 0;
  #tests;
  /** @type {Roles} */
  #roles;

  /** @param {Options} [options] */
  constructor(options = {}) {
    const unknown = Object.keys(options).find((name) => !OPTIONS.includes(name));
    if (unknown) throw new KeyrumError(`a cluster has no option ${unknown}: use one of ${OPTIONS.join(', ')}`);
    this.#options = options;
    const { role, sourceArn } = extractRole(options.flags ?? []);
    this.#roles = new Roles((name, arn) => this.#issue(name, arn, ['--survive-reset']), { role, sourceArn });
    useProgram(options.program);

    /** @type {import('./running-test.js').Host} */
    const host = {
      isExplored: () => this.#isAttached,
      interruptedBy: (errors) => this.#injected.interruptedBy(errors),
      describeProcess: () => this.#describeProcess(),
    };
    this.#tests = new ClusterTests(host, options.strict);
    fixtureInternals.set(this, {
      roles: this.#roles,
      tests: this.#tests,
      forgetState: () => this.#forgetState(),
      printEnvironment: (env) =>
        this.#run(['env', '--json'], { ...env, KEYRUM_DATA: this.environment.KEYRUM_DATA, [EXACT]: '1' }),
    });
  }

  /**
   * Starts a cluster.
   * @param {Options} [options]
   * @returns {Promise<Cluster>}
   */
  static async start(options) {
    return new Cluster(options).start();
  }

  /**
   * Starts the cluster and waits until it accepts requests.
   * @returns {Promise<this>}
   */
  start() {
    return (this.#starting ??= this.#start().finally(() => (this.#starting = undefined)));
  }

  async #start() {
    if (this.isRunning) return this;
    await this.#shutDown();
    const readyFile = process.env.KEYRUM_EXPLORE_READY_FILE;
    this.#server = readyFile ? new ExplorerServer(readyFile) : new DevServer();
    this.#facts = await this.#server.start(this.#options);
    await this.#forgetState();
    try {
      await this.#roles.session();
      await this.#tests.open(this.endpoint);
    } catch (error) {
      await this.#shutDown();
      throw error;
    }
    return this;
  }

  /** Drops the sessions and faults of the state that a start, a reset or a restore has replaced. */
  async #forgetState() {
    expireSessions();
    this.#injected.forget();
    await this.#roles.expire(this.endpoint);
  }

  /**
   * Stops the cluster and destroys its clients. The cluster's data is deleted unless `flags` includes `--data`.
   * Outside `useCluster`, it then prints the cluster's notices, or fails with them if the cluster is `strict`.
   */
  async stop() {
    await this.#shutDown();
    if (!this.#tests.hasFixture) this.#tests.conclude();
  }

  async #shutDown() {
    const ending = [this.#tests.close(), this.#roles.expire(undefined)];
    const server = this.#server;
    this.#server = undefined;
    this.#facts = undefined;
    this.#injected.forget();
    this.#clients.splice(0).forEach((client) => client.destroy());
    await Promise.all(ending).finally(() => server?.stop());
  }

  /** Stops the cluster at the end of an `await using` block. */
  async [Symbol.asyncDispose]() {
    await this.stop();
  }

  /** Whether the cluster's process is running. */
  get isRunning() {
    return this.#server?.isRunning ?? false;
  }

  /** Whether the cluster belongs to `keyrum lab explore`. */
  get #isAttached() {
    return this.#server instanceof ExplorerServer;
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
    const running = Object.keys(this.facts.regions);
    // The explorer chooses its own Regions, but the `regions` option still decides a client's default Region.
    return this.#isAttached ? [...new Set([...(this.#options.regions ?? []), ...running])] : running;
  }

  /** The directory that receives the cluster's audit records, if the cluster was started with `--audit`. */
  get auditDirectory() {
    return this.#isAttached ? undefined : auditDirectory(this.#options.flags ?? []);
  }

  /**
   * Environment variables that point a child process's AWS clients and `keyrum` commands at this cluster.
   * @returns {Record<string, string>}
   */
  get environment() {
    const region = this.regions[0];
    // A node's directory is DATA/REGION/node-ID.
    const data = path.dirname(path.dirname(Object.values(this.facts.regions)[0].nodes[0].data));
    const servesAll = hasUpstream(this.#options.flags ?? []) || childGetsAllServices(process.env);
    const endpoints = endpointVariables(this.endpoint, servesAll);
    return {
      ...endpoints,
      AWS_REGION: region,
      AWS_DEFAULT_REGION: region,
      AWS_ACCESS_KEY_ID: 'test',
      AWS_SECRET_ACCESS_KEY: 'test',
      ...this.#roles.variables(endpoints),
      KEYRUM_ENDPOINT: this.endpoint,
      KEYRUM_DATA: data,
    };
  }

  /**
   * Runs as a role, for a callback or until the test that calls this method has ended. The role applies to all SDK
   * clients that call this cluster, and to new child processes, also after a reset. A client keeps only a session that
   * the code has given it, as with the `role` option of `client`.
   * @overload
   * @param {string | { role: string, sourceArn?: string } | null} role See `createSession`. With null, the clients
   *   have their own credentials again.
   * @returns {Promise<Scope>}
   */
  /**
   * Runs a callback as a role.
   * @template T
   * @overload
   * @param {string | { role: string, sourceArn?: string } | null} role
   * @param {(scope: Scope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * @param {string | { role: string, sourceArn?: string } | null} role
   * @param {(scope: Scope) => unknown} [callback]
   */
  async asRole(role, callback) {
    const selection = named('role', role ?? undefined);
    if (role !== null && !selection.role) throw new KeyrumError('asRole has no role: pass its name, or null for none');
    if (this.#tests.isConcurrent) {
      throw new KeyrumError('concurrent tests share their role: call asRole in `beforeAll`, or run them one at a time');
    }
    await this.#roles.select(selection);
    // A client that assumes a further role must do so again, as the new caller.
    expireSessions();
    const end = async () => {
      await this.#roles.remove((other) => other === selection);
      expireSessions();
    };
    return runScope(createScope(end), callback);
  }

  /**
   * Returns a session of a role, as the AWS service that the role trusts would get it.
   * @param {string} role A name, `role/NAME`, `ACCOUNT:role/NAME` or an ARN.
   * @param {string} [sourceArn] The function, task or instance that runs as the role, for a trust policy that tests it.
   * @returns {Promise<Session>}
   */
  async createSession(role, sourceArn) {
    return (await this.#createSession(role, sourceArn, [])).session;
  }

  /**
   * @param {string} role
   * @param {string | undefined} sourceArn
   * @param {string[]} otherFlags
   * @returns {Promise<{ session: Session, path: string }>}
   */
  async #createSession(role, sourceArn, otherFlags) {
    // A client whose endpoint is in its options never reads the role's URL.
    patchSdk();
    const flags = sourceArn === undefined ? otherFlags : [...otherFlags, `--source-arn=${sourceArn}`];
    const printed = await this.command('identity', 'create-session', '--json', ...flags, '--', role);
    const { Credentials, EndpointPath } = JSON.parse(printed);
    const session = {
      accessKeyId: Credentials.AccessKeyId,
      secretAccessKey: Credentials.SecretAccessKey,
      sessionToken: Credentials.SessionToken,
      expiration: new Date(Credentials.Expiration),
    };
    return { session, path: EndpointPath };
  }

  /**
   * Returns a new session of a role, and the path of the role's URL.
   * @param {string} role
   * @param {string | undefined} sourceArn
   * @param {string[]} otherFlags
   */
  async #issue(role, sourceArn, otherFlags) {
    const issued = await this.#createSession(role, sourceArn, otherFlags);
    issuedPaths.add(issued.path);
    return issued;
  }

  /**
   * Returns `environment` with a new session of a role, and with that role's URL. See `createSession`.
   * @param {string} role
   * @param {string} [sourceArn]
   * @returns {Promise<Record<string, string>>}
   */
  async environmentOf(role, sourceArn) {
    const issued = await this.#issue(role, sourceArn, []);
    const { environment } = this;
    return { ...environment, ...this.#roles.urls(environment, issued.path), ...sessionVariables(issued.session) };
  }

  /**
   * Creates an AWS SDK client, as in `cluster.client(KMSClient, { region: 'eu-west-1' })`. The client is destroyed
   * when the cluster stops.
   * @template {{ destroy(): void }} C
   * @template {object} S
   * @param {new (settings: S) => C} Client
   * @param {Partial<S> | Workload} [more] Additional client settings, and the workload to call as. `region` defaults to
   *   the cluster's first Region.
   * @returns {C}
   */
  client(Client, more) {
    const { role, viaService, servicePrincipal, sourceArn, ...own } = /** @type {Workload} */ (more ?? {});
    const settings = {
      endpoint: this.endpoint,
      region: this.regions[0],
      credentials:
        role === undefined ? { accessKeyId: 'test', secretAccessKey: 'test' } : () => this.createSession(role),
      // The SDK rejects an endpoint URL if the environment or the profile turns either setting on.
      useFipsEndpoint: false,
      useDualstackEndpoint: false,
      ...own,
    };
    const client = new Client(/** @type {S} */ (/** @type {unknown} */ (settings)));
    addHeaders(client, {
      'x-keyrum-via-service': viaService,
      'x-keyrum-service-principal': servicePrincipal,
      'x-keyrum-source-arn': sourceArn,
    });
    this.#clients.push(client);
    return client;
  }

  /**
   * Runs a `keyrum` command against this cluster, such as `('fault', 'delay', '50ms', 'us-east-1')`.
   * @param {...string} args
   * @returns {Promise<string>} The command's standard output.
   */
  command(...args) {
    return this.#run(args, { ...process.env, ...this.environment });
  }

  /**
   * @param {string[]} args
   * @param {NodeJS.ProcessEnv} env
   * @returns {Promise<string>}
   */
  #run(args, env) {
    const program = findProgram(this.#options.program);
    return new Promise((resolve, reject) => {
      const child = execFile(program, args, { env, maxBuffer: Infinity }, (error, stdout, stderr) => {
        if (error) return reject(new KeyrumError(stderr.trim() || error.message));
        forwardWarnings(stderr);
        resolve(stdout);
      });
      child.stdin?.end();
    });
  }

  /**
   * Runs a `keyrum` command that controls the cluster. Under the explorer, the command must use the endpoint.
   * @param {...string} args
   */
  #controlCommand(...args) {
    return this.command(...args, ...(this.#isAttached ? ['--endpoint', this.endpoint] : []));
  }

  /**
   * Sends a request to the control API, and returns the response body.
   * @param {string} method
   * @param {string} path
   * @param {object} [body]
   */
  #request(method, path, body) {
    return request(this.endpoint, method, path, { body });
  }

  /**
   * Advances every Region's clock, and waits for the rotations and deletions that become due.
   * Emits a process warning if the advance was too long to perform every rotation.
   * @param {string | number} by A duration such as `8d`, or a number of milliseconds.
   */
  async advance(by) {
    if (typeof by === 'number') warn((await this.#request('POST', 'clock/advance', { by_ms: Math.ceil(by) })).warning);
    else forwardWarnings(await this.#controlCommand('clock', 'advance', by));
  }

  /**
   * Kills a node, runs a callback, and then restarts the node.
   * @template T
   * @overload
   * @param {string} node
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Kills a node as if it had crashed. `restart` or `heal` brings it back with all acknowledged writes.
   * @overload
   * @param {string} node
   * @returns {Promise<string>} The name of the killed node, such as `us-east-1/2` for `us-east-1/leader`.
   */
  /**
   * @param {string} node
   * @param {...unknown} more
   */
  async kill(node, ...more) {
    const [callback] = extractCallback(more);
    if (callback) return this.fault(`kill ${node}`, callback);
    const printed = await this.#controlCommand('fault', 'kill', node);
    return /[\w-]+\/\d+/.exec(printed)?.[0] ?? node;
  }

  /**
   * Restarts a node.
   * @param {string} node
   */
  async restart(node) {
    await this.#controlCommand('cluster', 'restart', node);
  }

  /**
   * Pauses a node, runs a callback, and then resumes the node.
   * @template T
   * @overload
   * @param {string} node
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Pauses a node. Its connections stay open, but it stops responding.
   * @overload
   * @param {string} node
   * @returns {Promise<void>}
   */
  /**
   * @param {string} node
   * @param {...unknown} more
   */
  async pause(node, ...more) {
    const [callback] = extractCallback(more);
    if (callback) return this.fault(`pause ${node}`, callback);
    await this.#controlCommand('fault', 'pause', node);
  }

  /**
   * Resumes a paused node.
   * @param {string} node
   */
  async resume(node) {
    await this.#controlCommand('cluster', 'resume', node);
  }

  /**
   * Injects any fault, given the words after `keyrum fault`, such as `delay 50ms us-east-1/follower`. The scope's end
   * clears the fault, or brings back a killed or paused node.
   * @template T
   * @overload
   * @param {string} words
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Injects any fault, given the words after `keyrum fault`, such as `delay 50ms us-east-1/follower`. The scope's end
   * clears the fault, or brings back a killed or paused node.
   * @overload
   * @param {string} words
   * @returns {Promise<FaultScope>}
   */
  /**
   * @param {string} words
   * @param {(scope: FaultScope) => unknown} [callback]
   */
  async fault(words, callback) {
    const injected = JSON.parse(await this.#controlCommand('fault', words, '--json'));
    const isListed = (await this.faults()).some(({ number }) => number === injected.number);
    if (isListed) return this.#injected.run(injected.number, callback);
    const server = this.#server;
    const scope = createScope(async () => {
      if (this.#server !== server || !this.isRunning) return;
      for (const { node, running, process: state } of (await this.#request('GET', 'faults')).nodes) {
        const isTarget = node === injected.node || node.startsWith(`${injected.node}/`);
        if (isTarget && !running) await (state === 'paused' ? this.resume(node) : this.restart(node));
      }
    });
    return runScope(Object.assign(scope, { number: injected.number ?? 0 }), callback);
  }

  /**
   * Partitions a node from all other nodes, a Region from all other Regions, or `party` from `other`.
   * @template T
   * @overload
   * @param {string} party
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Partitions a node from all other nodes, a Region from all other Regions, or `party` from `other`.
   * @template T
   * @overload
   * @param {string} party
   * @param {string | undefined} other
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Partitions a node from all other nodes, a Region from all other Regions, or `party` from `other`.
   * @overload
   * @param {string} party
   * @param {string} [other]
   * @returns {Promise<FaultScope>}
   */
  /**
   * @param {string} party
   * @param {...unknown} more
   */
  async cut(party, ...more) {
    const [callback, other] = extractCallback(more);
    return this.#injectByCommand('cut', other == null ? [party] : [party, other], callback);
  }

  // In an overload, TypeScript 7 takes `...T` for a rest parameter of the type `T`, so `more` has an array type.
  /**
   * Injects an error, a delay or a broken response into matching requests.
   * @template T
   * @overload
   * @param {string} how
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Injects an error, a delay or a broken response into matching requests.
   * @template T
   * @overload
   * @param {string} how
   * @param {Calls | string} calls
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Injects an error, a delay or a broken response into matching requests.
   * @template T
   * @overload
   * @param {string} how
   * @param {string} operation
   * @param {Calls | string} calls
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Injects an error, a delay or a broken response into matching requests.
   * @template T
   * @overload
   * @param {string} how
   * @param {string} operation
   * @param {string} otherOperation
   * @param {Calls | string} calls
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Injects an error, a delay or a broken response into matching requests. For example,
   * `answer('ThrottlingException', { operations: ['Decrypt'], times: 3 })` throttles the next three Decrypt requests.
   * The operations can also be separate arguments, as in `answer('ThrottlingException', 'Decrypt', { times: 3 })`.
   * @overload
   * @param {string} how An error name, a delay such as `slow=300ms`, `silence` for no response, `reset` for a
   *   connection reset, or `truncate` for half of the response body.
   * @param {Calls | string} [calls]
   * @param {...(Calls | string)[]} more
   * @returns {Promise<FaultScope>}
   */
  /**
   * @param {string} how
   * @param {...unknown} more
   */
  async answer(how, ...more) {
    const [callback, ...calls] = extractCallback(more);
    const names = calls.filter((argument) => typeof argument === 'string');
    /** @type {Calls} */
    const options = Object.assign({}, ...calls.filter((argument) => typeof argument !== 'string'));
    const { operations: listed = [], afterChange = false, ...only } = options;
    const operations = names.concat(listed);
    const given = Object.entries(only).filter(([, value]) => value != null);
    const flags = given.map(([name, value]) => `--${name}=${value}`);
    if (afterChange) flags.push('--after-change');
    return this.#injectByCommand('answer', [how, ...operations, ...flags], callback);
  }

  /**
   * Takes a Region down, for clients and for the other Regions. The default mode is `unavailable`.
   * With `kmsOnly`, only KMS fails. `allServices: false` spares the requests that `--forward` passes to another
   * emulator.
   * @overload
   * @param {string} region
   * @param {OutageMode | { mode?: OutageMode, kmsOnly?: boolean, allServices?: boolean }} [mode]
   * @returns {Promise<FaultScope>}
   */
  /**
   * Takes a Region down, for clients and for the other Regions. The default mode is `unavailable`.
   * @template T
   * @overload
   * @param {string} region
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Takes a Region down, for clients and for the other Regions. The default mode is `unavailable`.
   * @template T
   * @overload
   * @param {string} region
   * @param {OutageMode | { mode?: OutageMode, kmsOnly?: boolean, allServices?: boolean } | undefined} mode
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * @param {string} region
   * @param {...unknown} more
   */
  async outage(region, ...more) {
    const [callback, mode, options] = extractCallback(more);
    const { kmsOnly, allServices, ...settings } = { ...named('mode', mode), ...named('mode', options) };
    const services = { kms_only: kmsOnly, all_services: allServices };
    const fault = { mode: 'unavailable', ...services, ...settings, fault: 'outage', region };
    return this.#inject(fault, callback);
  }

  /**
   * Hides new writes from reads in one Region, or by default in all Regions.
   * @overload
   * @param {string | { region?: string }} [region]
   * @returns {Promise<FaultScope>}
   */
  /**
   * Hides new writes from reads in one Region, or by default in all Regions.
   * @template T
   * @overload
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Hides new writes from reads in one Region, or by default in all Regions.
   * @template T
   * @overload
   * @param {string | { region?: string } | undefined} region
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * @param {...unknown} more
   */
  async lag(...more) {
    const [callback, region] = extractCallback(more);
    const only = named('region', region);
    return this.#inject({ ...only, fault: 'lag' }, callback);
  }

  /**
   * Holds the messages between Regions, for one key ID or all keys, so that states such as `Creating` do not finish.
   * @overload
   * @param {string | { key?: string }} [key]
   * @returns {Promise<FaultScope>}
   */
  /**
   * Holds the messages between Regions, for one key ID or all keys, so that states such as `Creating` do not finish.
   * @template T
   * @overload
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * Holds the messages between Regions, for one key ID or all keys, so that states such as `Creating` do not finish.
   * @template T
   * @overload
   * @param {string | { key?: string } | undefined} key
   * @param {(scope: FaultScope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * @param {...unknown} more
   */
  async hold(...more) {
    const [callback, key] = extractCallback(more);
    const only = named('key', key);
    return this.#inject({ ...only, fault: 'hold' }, callback);
  }

  /**
   * Injects a fault through the control API, for the duration of a scope.
   * @param {object} fault
   * @param {((scope: FaultScope) => unknown) | undefined} callback
   */
  async #inject(fault, callback) {
    const { number } = await this.#request('POST', 'faults', fault);
    return this.#injected.run(number, callback);
  }

  /**
   * Injects a fault whose arguments the CLI parses, for the duration of a scope.
   * @param {'answer' | 'cut'} kind
   * @param {string[]} args
   * @param {((scope: FaultScope) => unknown) | undefined} callback
   */
  async #injectByCommand(kind, args, callback) {
    const { number } = JSON.parse(await this.#controlCommand('fault', kind, '--json', ...args));
    return this.#injected.run(number, callback);
  }

  /**
   * Marks all KMS calls as set-up calls, into which `keyrum lab explore` injects no faults. Outside the explorer, the
   * scope has no effect.
   * @overload
   * @returns {Promise<Scope>}
   */
  /**
   * Marks all KMS calls as set-up calls, into which `keyrum lab explore` injects no faults. Outside the explorer, the
   * scope has no effect.
   * @template T
   * @overload
   * @param {(scope: Scope) => T | Promise<T>} callback
   * @returns {Promise<T>}
   */
  /**
   * @param {(scope: Scope) => unknown} [callback]
   */
  async setup(callback) {
    const endpoint = this.#isAttached ? this.endpoint : undefined;
    const mark = async (/** @type {boolean} */ active) => {
      if (endpoint) await request(endpoint, 'POST', 'explore/setup', { body: { active } });
    };
    await mark(true);
    this.#setupDepth += 1;
    let isOpen = true;
    const scope = createScope(async () => {
      if (isOpen) this.#setupDepth -= 1;
      isOpen = false;
      if (this.#setupDepth === 0) await mark(false);
    });
    return runScope(scope, callback);
  }

  /**
   * States a condition that must hold even when KMS fails. It runs after the current test of `useCluster`, whatever the
   * outcome, and fails by throwing or by returning a falsy value other than `undefined`. Under `keyrum lab explore`,
   * KMS is healthy again by then, and a failure is a finding.
   * @param {() => unknown} condition
   */
  invariant(condition) {
    this.#tests.addInvariant(condition);
  }

  /**
   * Runs a callback that may fail while KMS is failing, such as an assertion that a response is a success. Its error
   * still fails the test. Under a lasting fault, `keyrum lab explore` counts that failure as safe.
   * @template T
   * @param {() => T} callback
   * @returns {T}
   */
  mayFail(callback) {
    return this.#tests.mayFail(callback);
  }

  /**
   * Delivers one of the messages between Regions that `hold` has delayed. Fails without an active hold.
   * @returns {Promise<Step>}
   */
  async step() {
    return this.#request('POST', 'step');
  }

  /**
   * Returns the ARN of a template's key, alias, role, user or managed policy.
   * @param {string} logicalId `Key` or `STACK.Key`.
   * @param {string} [region] The Region to prefer if keys or aliases of several Regions have the logical ID.
   * @returns {Promise<string>}
   */
  async arn(logicalId, region) {
    return (await this.#request('POST', 'resolve', { name: logicalId, region })).arn;
  }

  /** Waits until all writes have propagated to every node. Fails under a lag, an outage or a hold of all keys. */
  async settle() {
    await this.#request('POST', 'settle');
  }

  /**
   * Asserts that every use of a key survives the loss of a Region, as `keyrum failover check` does. Rejects with an
   * `AssertionError` if a use breaks or is unchecked, and with a `KeyrumError` if a name matches nothing.
   * @param {FailoverOptions} [options]
   */
  async assertFailover(options = {}) {
    await assertFailover(this.endpoint, options);
  }

  /**
   * Returns the KMS calls since the last reset or restore, oldest first. Fails if the list would be incomplete,
   * or for an unknown operation or an invalid Region. Emits a process warning for a Region that has not started.
   * @param {string | { operation?: string, region?: string }} [operation] Return only calls of this operation, such
   *   as `Decrypt`.
   * @param {string} [region] Return only calls in this Region.
   * @returns {Promise<Call[]>}
   */
  async calls(operation, region) {
    const filters = { ...named('operation', operation), ...named('region', region) };
    const query = new URLSearchParams(filters);
    /** @type {{ calls: any[], dropped: number }} */
    const { calls, dropped } = await this.#request('GET', String(query) ? `calls?${query}` : 'calls');
    if (dropped > 0) {
      throw new KeyrumError(`the call log is full and has dropped ${dropped} older calls: reset the cluster sooner`);
    }
    if (filters.region && calls.length === 0 && !(filters.region in this.facts.regions)) {
      // `facts` lacks the Regions that have started on first use.
      /** @type {{ nodes: { node: string }[] }} */
      const { nodes } = await this.#request('GET', 'nodes');
      const running = [...new Set(nodes.map(({ node }) => node.split('/')[0]))];
      if (!running.includes(filters.region)) {
        warn(`no call can match the Region ${filters.region}: use one of the cluster's, ${running.join(', ')}`);
      }
    }
    const defaults = { undeclaredRole: null, message: null, clientKeptWaiting: false };
    return calls.map((call) => {
      const decision = call.decision ? camelCase(call.decision) : null;
      return /** @type {Call} */ ({ ...defaults, ...camelCase(call), decision });
    });
  }

  /**
   * Returns the active faults, with one entry for each place where a fault is active. Killed and paused nodes are not
   * included.
   * @returns {Promise<ActiveFault[]>}
   */
  async faults() {
    /** @type {{ faults: any[] }} */
    const { faults } = await this.#request('GET', 'faults');
    return faults.map(({ number, fault, holder, description, effects, effect_count: effectCount }) => ({
      number,
      fault,
      holder,
      description,
      effects,
      effectCount,
    }));
  }

  /**
   * Saves the cluster's state. The snapshot survives `reset`, and lasts until `discard` or until the cluster stops.
   * @returns {Promise<string>} An opaque handle for `restore` and `discard`.
   */
  async snapshot() {
    return (await this.#request('POST', 'snapshots')).snapshot;
  }

  /**
   * Returns the cluster to a snapshot, and clears all faults and recorded calls. A snapshot can be restored repeatedly.
   * @param {string} snapshot
   */
  async restore(snapshot) {
    await this.#request('POST', `snapshots/${encodeURIComponent(snapshot)}/restore`);
    await this.#forgetState();
  }

  /**
   * Deletes a snapshot.
   * @param {string} snapshot
   */
  async discard(snapshot) {
    await this.#request('DELETE', `snapshots/${encodeURIComponent(snapshot)}`);
  }

  /** Clears all injected faults, restarts killed nodes and resumes paused nodes. */
  async heal() {
    await this.#controlCommand('fault', 'heal');
  }

  /** Restores the cluster's initial state: deletes all keys and calls, clears all faults and starts all nodes. */
  async reset() {
    await this.#request('POST', 'reset');
    await this.#forgetState();
  }

  /**
   * Polls `condition` until it returns a truthy value, and returns that value.
   *
   * AWS client errors are retried, because requests can fail until a new leader is elected.
   * @template T
   * @template [Wanted=T] The type that the caller assigns the result to, which need not allow null or undefined.
   * @param {() => T | Promise<T>} condition
   * @param {number} [within] The timeout in milliseconds (default: 10,000).
   * @returns {Promise<[NonNullable<T>] extends [Wanted] ? Wanted : T>}
   */
  async waitFor(condition, within = 10_000) {
    // Unlike `Date`, this clock keeps running under a test framework's fake timers.
    const deadline = performance.now() + within;
    for (;;) {
      let failed;
      try {
        const value = await condition();
        if (value) return /** @type {any} */ (value);
      } catch (error) {
        // The AWS SDK adds `$metadata` to every request error.
        if (!(error instanceof Error && '$metadata' in error)) throw error;
        failed = error;
      }
      if (performance.now() > deadline) {
        throw Object.assign(new KeyrumError(`the condition was not met within ${within} ms`), { cause: failed });
      }
      await sleep(POLL_INTERVAL);
    }
  }

  /** Returns the last 40 lines of the cluster's output. Under `keyrum lab explore`, the output is empty. */
  output() {
    return this.#server?.output() ?? '';
  }

  /**
   * Returns the text that `useCluster` prints after a failed test: the cause, the recent KMS calls, the faults, and the
   * end of the cluster's output.
   * @param {unknown} [error] The error to explain.
   * @returns {Promise<string>}
   */
  async report(error) {
    if (!this.#facts) return 'The cluster is not running.\n';
    const errors = error === undefined ? undefined : [error];
    const body = { faults: this.#injected.interruptedBy(errors), request_ids: chainFacts(errors ?? []).request_ids };
    return (await fetchReport(this.endpoint, 'diagnosis', body)) + this.#describeProcess();
  }

  /** Returns the last sections of a report, which only this process knows: the project file and the cluster's output. */
  #describeProcess() {
    const [project, output] = [this.#facts?.project, this.output()];
    const projectSection = project && !output.includes(project) ? `keyrum project:\n  ${project}\n` : '';
    return projectSection + (output && `keyrum dev:\n${output.replace(/^/gm, '  ')}\n`);
  }
}

rejectCallbacks(Cluster.prototype, WITHOUT_CALLBACK);

/**
 * Returns an optional argument by name. A caller can pass its value, or an object in place of Python's keywords.
 * @param {string} name
 * @param {string | Record<string, any> | undefined} argument
 * @returns {Record<string, string>}
 */
function named(name, argument) {
  const entries = Object.entries(argument && typeof argument === 'object' ? argument : { [name]: argument });
  return Object.fromEntries(entries.flatMap(([member, value]) => (value == null ? [] : [[member, value]])));
}

/**
 * Returns an object with its members' names in camel case.
 * @param {object} object
 */
function camelCase(object) {
  const rename = (/** @type {string} */ name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  return Object.fromEntries(Object.entries(object).map(([name, value]) => [rename(name), value]));
}

exports.Cluster = Cluster;
exports.fixtureInternals = fixtureInternals;
