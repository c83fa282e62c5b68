/**
 * Keeps the clients of the AWS SDK for JavaScript on the fixture's cluster.
 *
 * The environment is not enough: a client reads the endpoint variables only for its first request, and its options
 * take precedence over them. So this module patches `send` in the SDK's base class, and adjusts each client of
 * Keyrum's services on its next request. The adjustments have no effect while no fixture or role is active.
 */
'use strict';

const { adjustCredentials } = require('./credentials.js');
const { rememberFailure } = require('./error-facts.js');
const { KeyrumError } = require('./errors.js');
const { plainUrl, withPath } = require('./role-url.js');
const { Roles } = require('./roles.js');
const { AWS_HOST, DEAD_ENDPOINT, SERVICES } = require('./services.js');

/**
 * Returns the endpoint to use in place of a client's own, if any. `url` is undefined for an endpoint of AWS, and
 * `isExplicit` is true if the client has an `endpoint` option.
 * @typedef {(service: string, url: string | undefined, isExplicit: boolean) => string | undefined} Redirect
 */

/** @type {Redirect | undefined} */
let redirect;

/** The patched prototypes and the adjusted clients. */
const adjusted = new WeakSet();

/**
 * The starts of clusters that requests wait for.
 * @type {Set<Promise<unknown>>}
 */
const starts = new Set();

let isWatching = false;

/**
 * Applies `choose` to the clients of every copy of the SDK. Without an argument, stops redirecting.
 * @param {Redirect} [choose]
 */
function redirectClients(choose) {
  redirect = choose;
  patchSdk();
}

/**
 * Makes requests wait until a cluster is ready, or has failed to start. Returns its argument.
 * @template T
 * @param {Promise<T>} start
 */
function holdRequests(start) {
  const release = () => starts.delete(start);
  start.then(release, release);
  starts.add(start);
  return start;
}

/** Patches every copy of the SDK, also one that is loaded later, before its first request. */
function patchSdk() {
  patchLoadedCopies();
  if (isWatching) return;
  isWatching = true;

  // Jest has its own module loader, which offers no hook. But the constructor of every client checks `process.version`.
  const { get, value } = Object.getOwnPropertyDescriptor(process, 'version') ?? {};
  const watch = () => {
    patchLoadedCopies();
    return get ? get.call(process) : value;
  };
  Reflect.defineProperty(process, 'version', { get: watch });
}

function patchLoadedCopies() {
  for (const file of Object.keys(require.cache)) {
    const loaded = /@aws-sdk\/client-/.test(file) ? require.cache[file] : undefined;
    // Every client package exports its base class under this name.
    const base = loaded?.loaded !== false && loaded?.exports?.__Client?.prototype;
    if (!base || adjusted.has(base)) continue;
    adjusted.add(base);
    const { send } = base;
    base.send = function (/** @type {any[]} */ ...args) {
      if (SERVICES.has(this.config?.serviceId) && !adjusted.has(this)) adjust(this);
      return send.apply(this, args);
    };
  }
}

/**
 * Returns a client's own endpoint in the form that `Redirect` takes.
 * @param {string | undefined} endpoint
 */
function unlessAws(endpoint) {
  const url = endpoint && new URL(endpoint);
  return url && !AWS_HOST.test(url.hostname) ? plainUrl(url.href).replace(/\/$/, '') : undefined;
}

/** @param {any} client */
function adjust(client) {
  adjusted.add(client);
  const { config } = client;

  /** The host of AWS in the client's own endpoint, by the context of each request that goes to the cluster instead. */
  const replacedHosts = new WeakMap();
  const { endpointProvider } = config;
  config.endpointProvider = (/** @type {any} */ parameters, /** @type {object | undefined} */ context) => {
    const own = unlessAws(parameters.Endpoint);
    const target = redirect?.(config.serviceId, own, config.isCustomEndpoint);
    if (target && parameters.Endpoint && !own && context) replacedHosts.set(context, new URL(parameters.Endpoint).hostname);

    const url = target ? withPath(target, rolePath(parameters.Endpoint ?? '')) : own && parameters.Endpoint;
    const Endpoint = url && Roles.currentUrl(url);
    // The SDK rejects an endpoint URL together with either setting.
    const settings = target && { UseFIPS: false, UseDualStack: false };
    return endpointProvider({ ...parameters, ...settings, ...(Endpoint && { Endpoint }) }, context);
  };

  // The cluster reports a host whose Region differs from the signature's, which AWS would reject.
  const nameReplacedHost = (/** @type {any} */ next, /** @type {object} */ context) => (/** @type {any} */ args) => {
    if (replacedHosts.has(context)) args.request.headers['x-keyrum-replaced-host'] = replacedHosts.get(context);
    return next(args);
  };
  client.middlewareStack.add(nameReplacedHost, { step: 'build' });

  const rolePath = adjustCredentials(config, () => destinationOf(config));
  client.middlewareStack.add(waitForCluster(config), { step: 'initialize' });
  client.middlewareStack.add(rememberFailures, { step: 'initialize' });
}

/**
 * A middleware that remembers failed requests for the report of a failed test.
 * @param {any} next
 */
function rememberFailures(next) {
  return async (/** @type {unknown} */ args) => {
    try {
      return await next(args);
    } catch (error) {
      rememberFailure(error);
      throw error;
    }
  };
}

/**
 * Returns where a client's next request goes.
 * @param {any} config
 */
async function destinationOf(config) {
  const own = config.isCustomEndpoint && (await config.endpoint());
  const url = unlessAws(own && (own.url ?? `${own.protocol}//${own.hostname}:${own.port ?? ''}${own.path ?? ''}`));
  const target = redirect?.(config.serviceId, url, config.isCustomEndpoint);
  const configured = process.env[SERVICES.get(config.serviceId) ?? ''] || process.env.AWS_ENDPOINT_URL;
  const endpoint = target ?? (own ? url : configured);
  return { endpoint, isRedirected: Boolean(target), hasFixture: Boolean(redirect) };
}

/**
 * Returns a middleware that holds a request while a cluster starts, and fails it if the start has failed.
 * @param {any} config
 */
function waitForCluster(config) {
  return (/** @type {any} */ next) => async (/** @type {unknown} */ args) => {
    // A top-level hook of node:test can send a request just before its file calls `useCluster`.
    await undefined;
    while (starts.size > 0) await Promise.allSettled(starts);

    const { endpoint, isRedirected } = await destinationOf(config);
    if (isRedirected && endpoint === DEAD_ENDPOINT) {
      throw new KeyrumError(`this ${config.serviceId} request was not sent, because the Keyrum cluster failed to start`);
    }
    return next(args);
  };
}

/**
 * Makes a client send those of the headers that have a value.
 * @param {any} client
 * @param {Record<string, string | undefined>} headers
 */
function addHeaders(client, headers) {
  const given = Object.entries(headers).filter(([, value]) => value !== undefined);
  const middleware = (/** @type {any} */ next) => (/** @type {any} */ args) => {
    Object.assign(args.request.headers, Object.fromEntries(given));
    return next(args);
  };
  if (given.length > 0) client.middlewareStack.add(middleware, { step: 'build' });
}

module.exports = { addHeaders, holdRequests, patchSdk, redirectClients, unlessAws };
