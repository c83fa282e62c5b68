/** Chooses the credentials with which an SDK client signs its requests to a cluster. */
'use strict';

const { selectedIdentity, selectedProvider } = require('./identity.js');
const { issuedPath, kmsEndpoint } = require('./role-url.js');
const { Roles } = require('./roles.js');

/** @typedef {((options?: object) => Promise<any>) & { invalidate?: (rejected: object) => void }} Provider */

/** Counts the starts, resets and restores, each of which invalidates the sessions that STS has issued. */
let generation = 0;

/** Makes the clients that have assumed a role assume it again before their next request. */
function expireSessions() {
  generation += 1;
}

/**
 * Makes a client ask for its credentials before each request, instead of keeping its first ones.
 *
 * Returns a function that gives the path of `environmentOf` that applies to a request, from the client's own URL.
 * @param {any} config
 * @param {() => Promise<{ endpoint?: string, isRedirected: boolean, hasFixture: boolean }>} destination
 * @returns {(url: string) => string}
 */
function adjustCredentials(config, destination) {
  const { get, set, value } = Object.getOwnPropertyDescriptor(config, 'credentials') ?? {};
  let assigned = value;
  const original = () => get?.call(config) ?? assigned;
  const own = renewing((options) => original()(options));
  /** @type {{ identity: string, source: Provider, provider: Provider } | undefined} */
  let selected;
  /**
   * The SDK's provider that has supplied the latest credentials. The session of `asRole` has none.
   * @type {Provider | undefined}
   */
  let source;
  let hasReadVariables = false;
  let hasOwnCredentials = false;

  /** @type {Provider} */
  const provider = async (options) => {
    const { endpoint, isRedirected, hasFixture } = await destination();
    const roles = Roles.at(endpoint);
    source = original();
    if (!roles && !isRedirected) return hasFixture ? own(options) : original()(options);
    // The SDK marks the credentials that the code has supplied. An older one marks none.
    const supplied = original().attributed || !original().configBound ? await own(options) : undefined;
    const sources = Object.keys(supplied?.$source ?? {});
    // An even older one names no sources either, so only the value shows where a key is from.
    const isUnmarked = !original().configBound && sources.length === 0 && !config.isCustomEndpoint;
    hasReadVariables ||= isUnmarked && supplied.accessKeyId === process.env.AWS_ACCESS_KEY_ID;
    const isFromVariables = hasReadVariables || sources.join() === 'CREDENTIALS_ENV_VARS';
    if (roles) {
      const isConfigured = isFromVariables || /ENV_VARS|PROFILE|SSO|PROCESS|HTTP|IMDS/.test(sources.join());
      if (supplied?.accessKeyId.startsWith('ASIA') && !isConfigured) return supplied;
      source = undefined;
      return { ...(await roles.session()) };
    }
    hasOwnCredentials = Boolean(config.profile || (supplied && !isFromVariables));
    if (hasOwnCredentials) return supplied ?? own(options);
    const identity = selectedIdentity();
    if (selected?.identity !== identity) {
      const fromVariables = selectedProvider(config);
      const bound = (/** @type {object | undefined} */ given) => fromVariables({ ...given, callerClientConfig: config });
      selected = { identity, source: fromVariables, provider: renewing(bound) };
    }
    source = selected.source;
    return selected.provider(options);
  };
  // After ExpiredTokenException, the SDK calls this method if the provider has it, and then retries with a new session.
  Object.defineProperty(provider, 'invalidate', { get: () => source?.invalidate?.bind(source) });
  Object.defineProperty(config, 'credentials', { get: () => provider, set: set ?? ((next) => (assigned = next)) });
  // The signer of an older SDK has its own reference to the credentials.
  const { signer } = config;
  config.signer = async (/** @type {unknown[]} */ ...args) =>
    Object.assign(await signer(...args), get ? {} : { credentialProvider: provider });

  return (url) => {
    if (config.isCustomEndpoint && issuedPath(url)) return issuedPath(url);
    // The URL in the environment applies only together with the credentials there.
    return hasOwnCredentials ? '' : issuedPath(kmsEndpoint(process.env));
  };
}

/**
 * Returns a provider that renews an invalid session if it can be from STS. Other sources, such as SSO, would call AWS.
 * @param {Provider} provider
 * @returns {Provider}
 */
function renewing(provider) {
  const renew = async () => {
    const { expiration, $source = {} } = await provider();
    // An application's own provider names no source.
    const sources = Object.keys($source);
    const isFromSts = sources.length === 0 || sources.some((source) => source.includes('STS_ASSUME_ROLE'));
    if (expiration && isFromSts) await provider({ forceRefresh: true });
  };
  /** @type {{ generation: number, done: Promise<void> } | undefined} */
  let renewal;
  return async (options) => {
    if (renewal?.generation !== generation) renewal = { generation, done: renew() };
    await renewal.done.catch((error) => {
      renewal = undefined;
      throw error;
    });
    return provider(options);
  };
}

module.exports = { adjustCredentials, expireSessions };
