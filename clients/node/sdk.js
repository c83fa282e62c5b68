/**
 * Keeps the clients of the AWS SDK for JavaScript on the fixture's cluster.
 *
 * The environment is not enough: a client reads the endpoint variables only for its first request, and its options
 * take precedence over them. So this module patches `send` in the SDK's base class, and adjusts each KMS, STS and IAM
 * client on its next request. The adjustments have no effect while no fixture is active.
 */
'use strict';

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

/** Counts the starts, resets and restores, each of which invalidates the sessions that STS has issued. */
let generation = 0;

/** The patched prototypes and the adjusted clients. */
const adjusted = new WeakSet();

/**
 * Applies `choose` to the clients of every copy of the SDK that is loaded. Without an argument, stops redirecting.
 * @param {Redirect} [choose]
 */
function redirectClients(choose) {
  redirect = choose;
  for (const file of Object.keys(require.cache)) {
    // Every client package exports its base class under this name.
    const base = /@aws-sdk\/client-/.test(file) && require.cache[file]?.exports?.__Client?.prototype;
    if (!base || adjusted.has(base)) continue;
    adjusted.add(base);
    const { send } = base;
    base.send = function (/** @type {unknown[]} */ ...args) {
      if (redirect && SERVICES.includes(this.config?.serviceId) && !adjusted.has(this)) adjust(this);
      return send.apply(this, args);
    };
  }
}

/** Makes the clients that have assumed a role assume it again before their next request. */
function expireSessions() {
  generation += 1;
}

/** @param {any} client */
function adjust(client) {
  adjusted.add(client);
  const { config } = client;
  const { endpointProvider } = config;
  config.endpointProvider = (/** @type {any} */ parameters, /** @type {unknown} */ context) => {
    const own = parameters.Endpoint && new URL(parameters.Endpoint);
    const url = own && !AWS_HOST.test(own.hostname) ? own.href.replace(/\/$/, '') : undefined;
    const Endpoint = redirect?.(config.serviceId, url, config.isCustomEndpoint);
    // The SDK rejects an endpoint URL together with either setting.
    const replaced = Endpoint && { Endpoint, UseFIPS: false, UseDualStack: false };
    return endpointProvider({ ...parameters, ...replaced }, context);
  };

  /** @type {{ generation: number, done: Promise<void> } | undefined} */
  let renewal;
  const middleware = (/** @type {any} */ next, /** @type {any} */ context) => async (/** @type {unknown} */ args) => {
    // These operations are unsigned, and are themselves a source of credentials.
    if (redirect && !/^AssumeRoleWith/.test(context.commandName)) {
      if (renewal?.generation !== generation) renewal = { generation, done: renewSession(config) };
      await renewal.done.catch((error) => {
        renewal = undefined;
        throw error;
      });
    }
    return next(args);
  };
  client.middlewareStack.add(middleware, { step: 'initialize' });
}

/**
 * Replaces a client's cached session if it can be from STS. Other sources, such as SSO, would call AWS.
 * @param {any} config
 */
async function renewSession(config) {
  const { expiration, $source = {} } = await config.credentials();
  // An application's own provider names no source.
  const sources = Object.keys($source);
  const isFromSts = sources.length === 0 || sources.some((source) => source.includes('STS_ASSUME_ROLE'));
  if (expiration && isFromSts) await config.credentials({ forceRefresh: true });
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

module.exports = { addHeaders, expireSessions, redirectClients };
