/**
 * Keeps a test file that imports a fixture away from AWS, also before its cluster starts and after it has stopped.
 *
 * A request of this process fails when it opens a connection to AWS. Mocks and recorded responses open no real one,
 * and a bundled SDK cannot avoid it. A worker thread loads this module too, and a child process gets a dead endpoint.
 * `process.env` stays as it is, because an endpoint there would hide the one that another block of the file configures
 * for its own emulator.
 */
'use strict';

const { Socket } = process.getBuiltinModule('node:net');
const { TLSSocket } = process.getBuiltinModule('node:tls');

const { interceptChildren } = require('./children.js');
const { KeyrumError } = require('./errors.js');
const { profileOf } = require('./keyrum-env.js');
const { AWS_HOST, DEAD_ENDPOINT, ENDPOINT_VARIABLES, isAws } = require('./services.js');
const { realProcess } = require('./variables.js');
const { interceptWorkers, sharedByte } = require('./workers.js');

/** @typedef {Record<string, string | undefined>} Environment */

/**
 * One copy of this module. Jest loads a copy for each test file, but all share the classes of Node.js.
 * @typedef {object} Guard
 * @property {Uint8Array} isOn One byte, which the file's worker threads share.
 * @property {() => boolean} hasEnded Whether the test file has ended.
 * @property {typeof refusal} refusal
 * @property {typeof withDeadEndpoints} withDeadEndpoints
 */

/** The ports of AWS's APIs. A database on a host of AWS has another one. */
const API_PORTS = [80, 443];

const LOOPBACK = /^(127\.|::1$)/;

const GUARDS = Symbol.for('keyrum.guards');

/** @type {Guard} */
const own = { isOn: sharedByte(), hasEnded: () => false, refusal, withDeadEndpoints };

/**
 * Begins to guard the test file that is being loaded.
 * @param {() => boolean} [hasEnded] Returns whether the file has ended, if its process can go on with another one.
 */
function guardFile(hasEnded) {
  if (hasEnded) own.hasEnded = hasEnded;
  setGuard(true);
}

/**
 * Guards this worker thread whenever the file that started it is guarded.
 * @param {Uint8Array} isOn
 */
function guardWorker(isOn) {
  register({ ...own, isOn, refusal: workerRefusal });
}

/** @param {boolean} isOn */
function setGuard(isOn) {
  Atomics.store(own.isOn, 0, Number(isOn));
  register(own);
}

/** @param {Guard} guard */
function register(guard) {
  /** @type {any} */
  const shared = Socket;
  shared[GUARDS] ??= install();
  shared[GUARDS].add(guard);
}

/** Patches Node.js for the rest of the process, and returns the set of the guards that the patches consult. */
function install() {
  /** @type {Set<Guard>} */
  const guards = new Set();
  const active = () => {
    for (const guard of guards) if (guard.hasEnded()) guards.delete(guard);
    return [...guards].findLast(({ isOn }) => Atomics.load(isOn, 0));
  };

  const { connect } = Socket.prototype;
  Socket.prototype.connect = function (/** @type {any[]} */ ...args) {
    // `net.connect` passes its arguments as one array.
    const given = Array.isArray(args[0]) ? args[0] : args;
    const hasOptions = typeof given[0] === 'object';
    const options = hasOptions ? given[0] : { port: given[0], host: given[1] };
    const guard = isAwsApi(options?.host, options?.port) && active();
    if (!guard) return Reflect.apply(connect, this, args);

    const lookup = loopbackOnly(options.lookup, guard.refusal(options.host));
    return Reflect.apply(connect, this, [{ ...options, lookup }, given.find((each) => typeof each === 'function')]);
  };

  // A connection through a proxy names its real host only for TLS. A database's client also adds TLS to an open
  // connection, but to one with the same host.
  /** @type {any} */
  const secure = TLSSocket.prototype;
  const { setServername } = secure;
  secure.setServername = function (/** @type {string} */ host) {
    const isTunneled = this._parent instanceof Socket && this._parent._host !== host;
    const guard = isTunneled && AWS_HOST.test(host) && active();
    return guard ? this.destroy(guard.refusal(host)) : setServername.call(this, host);
  };

  // An earlier module, such as a worker's own `--require`, may have begun a request that still waits for its address.
  for (const socket of /** @type {any} */ (realProcess)._getActiveHandles()) {
    if (!socket.connecting) continue;
    socket.on('connectionAttempt', (/** @type {string} */ address, /** @type {number} */ port) => {
      const guard = isAwsApi(socket._host, port) && !LOOPBACK.test(address) && active();
      // Node.js still uses the socket after this event.
      if (guard) process.nextTick(() => socket.destroy(guard.refusal(socket._host)));
    });
  }

  interceptChildren((env) => active()?.withDeadEndpoints(env) ?? env);
  interceptWorkers(() => (active() ?? [...guards].at(-1))?.isOn);
  return guards;
}

/**
 * @param {unknown} host
 * @param {unknown} port
 */
function isAwsApi(host, port) {
  return AWS_HOST.test(String(host)) && API_PORTS.includes(Number(port));
}

/**
 * Returns a DNS look-up that fails, unless the connection has its own that stays on this machine, as a mock's does.
 * @param {import('node:net').LookupFunction | undefined} lookup
 * @param {Error} refused
 * @returns {import('node:net').LookupFunction}
 */
function loopbackOnly(lookup, refused) {
  return (host, options, callback) => {
    if (!lookup) return process.nextTick(callback, refused);
    lookup(host, options, (error, found, family) => {
      const addresses = Array.isArray(found) ? found.map(({ address }) => address) : [found];
      const isLocal = !error && addresses.every((address) => LOOPBACK.test(address));
      callback(isLocal ? null : refused, found, family);
    });
  };
}

/** @param {string} host */
function refusal(host) {
  return new KeyrumError(
    `the request to ${host} was not sent, because this test file uses Keyrum. Call Keyrum's services in a block ` +
      "that calls useCluster, mock other services or give them an emulator's endpoint, or pass `environment: false`",
  );
}

/** @param {string} host */
function workerRefusal(host) {
  return new KeyrumError(
    `the request to ${host} was not sent, because a test file that uses Keyrum started this worker thread. Start it ` +
      "in a test, and add `cluster.environment` if it has its own `env`. Give other services an emulator's endpoint, " +
      'or pass `environment: false`',
  );
}

/**
 * Returns a child's environment with a dead endpoint in place of those of AWS.
 * @param {Environment} env
 * @returns {Environment}
 */
function withDeadEndpoints(env) {
  const names = ENDPOINT_VARIABLES.filter((name) => isAws(env[name]));
  if (!env.AWS_ENDPOINT_URL && !profileOf(env).hasEndpoint) names.push('AWS_ENDPOINT_URL');
  const urls = Object.fromEntries(names.map((name) => [name, DEAD_ENDPOINT]));
  return { ...env, ...urls, AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: 'false' };
}

module.exports = { guardFile, guardWorker, setGuard };
