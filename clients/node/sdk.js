/**
 * Keeps the clients of the AWS SDK for JavaScript on the fixture's cluster.
 *
 * The environment is not enough: a client reads the endpoint variables only for its first request, and its options
 * take precedence over them. So this module patches `send` in the SDK's base class, and adjusts each KMS, STS and IAM
 * client on its next request. The adjustments have no effect while no fixture or role is active.
 */
'use strict';

const { adjustCredentials } = require('./credentials.js');
const { recordFailure } = require('./failed-calls.js');
const { plainUrl, withPath } = require('./role-url.js');
const { Roles } = require('./roles.js');

const SERVICES = ['KMS', 'STS', 'IAM'];

/** The domains of AWS's endpoints in all partitions, which include the FIPS, dual-stack and VPC endpoints. */
const AWS_HOST = /\.((amazonaws|amazonwebservices)\.(com|com\.cn|eu)|aws|aws\.scloud|ic\.gov|sgov\.gov|adc-e\.uk)\.?$/;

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
 * Applies `choose` to the clients of every copy of the SDK that is loaded. Without an argument, stops redirecting.
 * @param {Redirect} [choose]
 */
function redirectClients(choose) {
  redirect = choose;
  patchSdk();
}

/** Patches the SDK before a test can import it, so that the test's first calls are adjusted and recorded too. */
function preloadSdk() {
  try {
    require('@aws-sdk/client-kms');
  } catch {
    // The application uses another client.
  }
  patchSdk();
}

/** Patches the copies of the SDK that have been loaded since the last call. */
function patchSdk() {
  for (const file of Object.keys(require.cache)) {
    // Every client package exports its base class under this name.
    const base = /@aws-sdk\/client-/.test(file) && require.cache[file]?.exports?.__Client?.prototype;
    if (!base || adjusted.has(base)) continue;
    adjusted.add(base);
    const { send } = base;
    base.send = function (/** @type {any[]} */ ...args) {
      if (!SERVICES.includes(this.config?.serviceId)) return send.apply(this, args);
      if (!adjusted.has(this)) adjust(this);
      // With a callback, there is no promise.
      const response = send.apply(this, args);
      return response && process.env.KEYRUM_EXPLORE_READY_FILE ? recordFailure(args[0]?.input, response) : response;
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
  const { endpointProvider } = config;
  config.endpointProvider = (/** @type {any} */ parameters, /** @type {unknown} */ context) => {
    const own = unlessAws(parameters.Endpoint);
    const target = redirect?.(config.serviceId, own, config.isCustomEndpoint);
    const url = target ? withPath(target, rolePath(parameters.Endpoint ?? '')) : own && parameters.Endpoint;
    const Endpoint = url && Roles.currentUrl(url);
    // The SDK rejects an endpoint URL together with either setting.
    const settings = target && { UseFIPS: false, UseDualStack: false };
    return endpointProvider({ ...parameters, ...settings, ...(Endpoint && { Endpoint }) }, context);
  };
  const rolePath = adjustCredentials(config, async () => {
    const own = config.isCustomEndpoint && (await config.endpoint());
    const url = unlessAws(own && (own.url ?? `${own.protocol}//${own.hostname}:${own.port ?? ''}${own.path ?? ''}`));
    const target = redirect?.(config.serviceId, url, config.isCustomEndpoint);
    const configured = process.env[`AWS_ENDPOINT_URL_${config.serviceId}`] || process.env.AWS_ENDPOINT_URL;
    const endpoint = target ?? (own ? url : configured);
    return { endpoint, isRedirected: Boolean(target), hasFixture: Boolean(redirect) };
  });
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

module.exports = { addHeaders, patchSdk, preloadSdk, redirectClients };
