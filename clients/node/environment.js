/** Points the AWS clients of this process at a fixture's cluster through `process.env`, and redirects existing ones. */
'use strict';

const { followSelectedIdentity, noteOverride } = require('./identity.js');
const { askEnvironment, profileOf, proxyVariables } = require('./keyrum-env.js');
const { kmsEndpoint, plainUrl } = require('./role-url.js');
const { redirectClients, unlessAws } = require('./sdk.js');
const { DEAD_ENDPOINT, ENDPOINT_VARIABLES, SERVICES, isAws } = require('./services.js');
const { Override } = require('./variables.js');

/** @typedef {Record<string, string | undefined>} Environment */

/** Stands for a dead endpoint that the user has chosen, to keep a service unreachable. */
const UNREACHABLE = 'http://unreachable.invalid';

/**
 * The endpoint of each cluster that has set the environment. The last entry is in effect.
 * @type {Map<import('./index.js').Cluster, string>}
 */
const endpoints = new Map();

/**
 * Those of the clusters that forward other services to another emulator.
 * @type {Set<import('./index.js').Cluster>}
 */
const forwarding = new Set();

const override = new Override();

/** @type {(() => void) | undefined} */
let stopFollowingIdentity;

/**
 * The endpoints that the active fixture takes the place of: those that were configured before it, and those of all
 * fixtures so far.
 * @type {Set<string>}
 */
const replacedEndpoints = new Set();

/**
 * The endpoints of all clusters that this process has pointed clients at.
 * @type {Set<string>}
 */
const ownEndpoints = new Set();

/**
 * Points AWS clients at a running cluster, and supplies a Region and credentials if none are configured.
 * @param {import('./index.js').Cluster} cluster
 * @param {boolean} forwards Whether the cluster forwards other services.
 */
function setEnvironment(cluster, forwards) {
  replacedEndpoints.add(cluster.endpoint);
  const { region, credentials } = ask(cluster.endpoint, cluster.regions[0]);
  // The SDK ignores access key variables while AWS_PROFILE is set.
  const missing = { ...region, ...(!process.env.AWS_PROFILE && credentials) };
  pointAt(cluster, cluster.endpoint, forwards);
  override.set(missing);
}

/**
 * Applies the changes to a foreign identity, until the environment is restored.
 * @param {Environment} changes
 */
function overrideIdentity(changes) {
  noteOverride(changes);
  override.set(changes);
}

/**
 * Points AWS clients at a dead address in place of a cluster that has not started, so that they cannot call AWS.
 * @param {import('./index.js').Cluster} cluster
 * @param {boolean} forwards
 */
function blockEnvironment(cluster, forwards) {
  pointAt(cluster, DEAD_ENDPOINT, forwards);
}

/**
 * @param {import('./index.js').Cluster} cluster
 * @param {string} endpoint
 * @param {boolean} forwards
 */
function pointAt(cluster, endpoint, forwards) {
  const configured = endpoints.size === 0 ? ask(endpoint).configured_endpoints : [];
  for (const url of configured) replacedEndpoints.add(url === UNREACHABLE ? DEAD_ENDPOINT : plainUrl(url));
  stopFollowingIdentity ??= followSelectedIdentity(childEndpoints);
  endpoints.delete(cluster);
  endpoints.set(cluster, endpoint);
  if (forwards) forwarding.add(cluster);

  redirectTo(endpoint);
  override.set(endpointVariables(endpoint, forwards));
}

/**
 * Undoes `setEnvironment`. The original values return once no other cluster uses the environment.
 * @param {import('./index.js').Cluster} cluster
 */
function restoreEnvironment(cluster) {
  const endpoint = endpoints.get(cluster);
  if (!endpoint) return;
  if (forwarding.delete(cluster) && ask(endpoint).endpoints.AWS_ENDPOINT_URL) {
    const successor = [...forwarding].at(-1);
    if (successor) override.set({ AWS_ENDPOINT_URL: endpoints.get(successor) });
    else override.undo(['AWS_ENDPOINT_URL']);
  }

  endpoints.delete(cluster);
  const remaining = [...endpoints.values()].at(-1);
  if (remaining) {
    redirectTo(remaining);
    return override.set(endpointVariables(remaining));
  }
  redirectClients();
  stopFollowingIdentity?.();
  stopFollowingIdentity = undefined;
  override.undo();
}

/**
 * Sends the requests of existing SDK clients to `endpoint`, unless they address a URL of the test's, such as a proxy.
 * @param {string} endpoint
 */
function redirectTo(endpoint) {
  const variables = endpointVariables(endpoint);
  redirectClients((service, url, isExplicit) =>
    variables[SERVICES.get(service) ?? ''] ? destination(endpoint, url, isExplicit) : undefined,
  );
}

/**
 * Returns the endpoint for a client whose own is `url`, or undefined if the fixture has nothing to do with the client.
 * @param {string} endpoint
 * @param {string | undefined} url Undefined for an endpoint of AWS.
 * @param {boolean} isExplicit
 */
function destination(endpoint, url, isExplicit) {
  // A client from `cluster.client` stays with its own cluster.
  if (url && isExplicit && url !== DEAD_ENDPOINT && [...endpoints.values()].includes(url)) return url;
  return !url || replacedEndpoints.has(url) ? endpoint : undefined;
}

/**
 * Returns the changes that keep a child on the cluster, if its environment is empty or was copied before the fixture.
 * @param {Environment} env
 * @returns {Environment}
 */
function childEndpoints(env) {
  const endpoint = [...endpoints.values()].at(-1) ?? DEAD_ENDPOINT;
  const strays = (/** @type {string} */ name) => {
    try {
      const own = unlessAws(env[name] || env.AWS_ENDPOINT_URL);
      return own !== endpoint && destination(endpoint, own, true) === endpoint;
    } catch {
      // The child reports an invalid URL.
      return false;
    }
  };

  const settings = Object.entries(endpointVariables(endpoint, childGetsAllServices(env)));
  const urls = settings.filter(([name]) => ENDPOINT_VARIABLES.includes(name) && strays(name));
  const conflicts = urls.length > 0 ? settings.filter(([, value]) => value === 'false') : [];
  const changes = Object.fromEntries([...urls, ...conflicts]);
  // This variable tells a nested fixture that AWS_ENDPOINT_URL is not another emulator's.
  if (changes.AWS_ENDPOINT_URL && endpoint !== DEAD_ENDPOINT) changes.KEYRUM_ENDPOINT = endpoint;

  // The test may have given the child a proxy.
  const reached = plainUrl(kmsEndpoint({ ...env, ...changes }));
  return { ...changes, ...(ownEndpoints.has(reached) && proxyVariables(env, reached)) };
}

/**
 * Returns whether a child's other services go to the cluster too, which rejects them. An outer cluster may forward them.
 * @param {Environment} env
 */
function childGetsAllServices(env) {
  return env.AWS_ENDPOINT_URL ? isAws(env.AWS_ENDPOINT_URL) : !profileOf(env).hasEndpoint;
}

/**
 * Returns the variables that point Keyrum's services at `endpoint`. Only KMS and STS lose another emulator's endpoint.
 * @param {string} endpoint
 * @param {boolean} [servesAll] Points the other services at it too.
 * @returns {Record<string, string>}
 */
function endpointVariables(endpoint, servesAll = false) {
  const { endpoints: urls, settings, proxy } = ask(endpoint);
  const wanted = Object.entries(urls).filter(([name]) => servesAll || name !== 'AWS_ENDPOINT_URL');
  return { ...Object.fromEntries(wanted), ...settings, ...proxy };
}

/**
 * Returns what `keyrum env` chooses for this process.
 * @param {string} endpoint
 * @param {string} [region] The default Region.
 */
function ask(endpoint, region) {
  ownEndpoints.add(endpoint);
  const env = { ...process.env };
  for (const name of ENDPOINT_VARIABLES) if (env[name] === DEAD_ENDPOINT && !override.has(name)) env[name] = UNREACHABLE;
  const own = [...ownEndpoints].filter((url) => ENDPOINT_VARIABLES.some((name) => env[name]?.startsWith(url)));
  return askEnvironment(env, endpoint, { region, own });
}

module.exports = {
  blockEnvironment,
  childGetsAllServices,
  endpointVariables,
  overrideIdentity,
  restoreEnvironment,
  setEnvironment,
};
