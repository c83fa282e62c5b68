/**
 * Keeps a test file that imports a fixture away from AWS, also before its cluster starts and after it has stopped.
 *
 * A request of this process fails when it opens a connection to AWS. Mocks and recorded responses open none, and a
 * bundled SDK cannot avoid it. A child process gets a dead endpoint. `process.env` stays as it is, because an endpoint
 * there would hide the one that another block of the file configures for its own emulator.
 */
'use strict';

const { AsyncLocalStorage } = require('node:async_hooks');
const { Socket } = require('node:net');
const { TLSSocket } = require('node:tls');

const { hasProfileEndpoint } = require('./aws-config.js');
const { interceptChildren } = require('./children.js');
const { KeyrumError } = require('./errors.js');
const { AWS_HOST, DEAD_ENDPOINT, ENDPOINT_VARIABLES, isAws } = require('./services.js');

/** @typedef {Record<string, string | undefined>} Environment */

/**
 * One copy of this module. Jest loads a copy for each test file, but all share the classes of Node.js.
 * @typedef {object} Guard
 * @property {boolean} isOn
 * @property {() => boolean} hasEnded Whether the test file has ended.
 * @property {AsyncLocalStorage<boolean>} inSdk Marks the requests of the SDK.
 * @property {typeof refusal} refusal
 * @property {typeof withDeadEndpoints} withDeadEndpoints
 */

/** The ports of AWS's APIs. A database on a host of AWS has another one. */
const API_PORTS = [80, 443];

const GUARDS = Symbol.for('keyrum.guards');

/** @type {Guard} */
const own = { isOn: false, hasEnded: () => false, inSdk: new AsyncLocalStorage(), refusal, withDeadEndpoints };

/**
 * Begins to guard the test file that is being loaded.
 * @param {() => boolean} [hasEnded] Returns whether the file has ended, if its process can go on with another one.
 */
function guardFile(hasEnded) {
  if (hasEnded) own.hasEnded = hasEnded;
  setGuard(true);
}

/** @param {boolean} isOn */
function setGuard(isOn) {
  own.isOn = isOn;
  /** @type {any} */
  const shared = Socket;
  shared[GUARDS] ??= install();
  shared[GUARDS].add(own);
}

/**
 * Runs a request of the SDK, which may reach AWS through a proxy.
 * @template T
 * @param {() => T} send
 */
function sendGuarded(send) {
  return own.inSdk.run(true, send);
}

/** Patches Node.js for the rest of the process, and returns the set of the guards that the patches consult. */
function install() {
  /** @type {Set<Guard>} */
  const guards = new Set();
  const active = () => {
    for (const guard of guards) if (guard.hasEnded()) guards.delete(guard);
    return [...guards].filter(({ isOn }) => isOn);
  };

  const { connect } = Socket.prototype;
  Socket.prototype.connect = function (/** @type {any[]} */ ...args) {
    // `net.connect` passes its arguments as one array.
    const [first, second] = Array.isArray(args[0]) ? args[0] : args;
    const { host, port } = typeof first === 'object' && first ? first : { port: first, host: second };
    const guard = AWS_HOST.test(String(host)) && API_PORTS.includes(Number(port)) && active().at(-1);
    if (!guard) return Reflect.apply(connect, this, args);

    // The caller has yet to add its listeners, and can write to a socket that is connecting.
    Reflect.set(this, 'connecting', true);
    process.nextTick(() => this.destroy(guard.refusal(host)));
    return this;
  };

  // A connection through a proxy names its real host only for TLS.
  /** @type {any} */
  const secure = TLSSocket.prototype;
  const { setServername } = secure;
  secure.setServername = function (/** @type {string} */ host) {
    const guard = AWS_HOST.test(host) && active().find(({ inSdk }) => inSdk.getStore());
    return guard ? this.destroy(guard.refusal(host)) : setServername.call(this, host);
  };

  interceptChildren((env) => active().at(-1)?.withDeadEndpoints(env) ?? env);
  return guards;
}

/** @param {string} host */
function refusal(host) {
  return new KeyrumError(
    `the request to ${host} was not sent, because this test file uses Keyrum. Call Keyrum's services in a block ` +
      "that calls useCluster, mock other services or give them an emulator's endpoint, or pass `environment: false`",
  );
}

/**
 * Returns a child's environment with a dead endpoint in place of those of AWS.
 * @param {Environment} env
 * @returns {Environment}
 */
function withDeadEndpoints(env) {
  const names = ENDPOINT_VARIABLES.filter((name) => isAws(env[name]));
  if (!env.AWS_ENDPOINT_URL && !hasProfileEndpoint(env)) names.push('AWS_ENDPOINT_URL');
  const urls = Object.fromEntries(names.map((name) => [name, DEAD_ENDPOINT]));
  return { ...env, ...urls, AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: 'false' };
}

module.exports = { guardFile, sendGuarded, setGuard };
