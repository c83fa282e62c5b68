/** Points the AWS clients of this process at a fixture's cluster through `process.env`, and redirects existing ones. */
'use strict';

const { configuredEndpoints, hasProfileEndpoint, missingSettings, profileSettings } = require('./aws-config.js');
const { followSelectedIdentity, noteOverride } = require('./identity.js');
const { noProxyVariables } = require('./proxy.js');
const { kmsEndpoint, plainUrl, withPath } = require('./role-url.js');
const { redirectClients, unlessAws } = require('./sdk.js');
const { DEAD_ENDPOINT, ENDPOINT_VARIABLES, SERVICES, isAws } = require('./services.js');
const { Override } = require('./variables.js');

/** @typedef {Record<string, string | undefined>} Environment */

/** Settings with which an SDK rejects an endpoint URL. */
const CONFLICTING_SETTINGS = ['use_dualstack_endpoint', 'use_fips_endpoint'];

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
  pointAt(cluster, cluster.endpoint, forwards);
  override.set(missingSettings(process.env, cluster.regions[0]));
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
  if (endpoints.size === 0) configuredEndpoints(process.env).forEach((url) => replacedEndpoints.add(plainUrl(url)));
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
  if (!endpoints.has(cluster)) return;
  if (forwarding.delete(cluster) && !hasGlobalEndpoint()) {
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
    variables[SERVICES.get(service)?.variable ?? ''] ? destination(endpoint, url, isExplicit) : undefined,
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
  return { ...changes, ...(ownEndpoints.has(reached) && noProxyVariables(reached, env)) };
}

/**
 * Returns whether a child's other services go to the cluster too, which rejects them. An outer cluster may forward them.
 * @param {Environment} env
 */
function childGetsAllServices(env) {
  return env.AWS_ENDPOINT_URL ? isAws(env.AWS_ENDPOINT_URL) : !hasProfileEndpoint(env);
}

/**
 * Returns whether a variable has the URL of one of this process's clusters, or that of `keyrum env` or `keyrum dev --`.
 * @param {string} name
 */
function namesCluster(name) {
  const { [name]: url, KEYRUM_ENDPOINT: outer = '' } = process.env;
  if (!url) return false;
  // The user may have chosen the same address, to keep a service unreachable.
  if (url === DEAD_ENDPOINT) return override.has(name);
  const origin = (/** @type {string} */ text) => withPath(text, '').replace(/\/$/, '');
  return ownEndpoints.has(plainUrl(url)) || origin(url) === origin(outer);
}

/** Returns whether the user has configured an endpoint that a new value of AWS_ENDPOINT_URL would override. */
function hasGlobalEndpoint() {
  const url = process.env.AWS_ENDPOINT_URL;
  return url ? !namesCluster('AWS_ENDPOINT_URL') && !isAws(url) : hasProfileEndpoint(process.env);
}

/**
 * Returns whether the user has given a service another emulator's endpoint.
 * @param {string} name The service's variable.
 */
function hasEndpoint(name) {
  return process.env[name] && !isAws(process.env[name]) ? !namesCluster(name) : hasGlobalEndpoint();
}

/**
 * Returns the variables that point Keyrum's services at `endpoint`. Only KMS and STS lose an endpoint of the user's.
 * The endpoint of another Keyrum cluster is not one.
 * @param {string} endpoint
 * @param {boolean} [servesAll] Points the other services at it too.
 * @returns {Record<string, string>}
 */
function endpointVariables(endpoint, servesAll = false) {
  ownEndpoints.add(endpoint);
  const profile = profileSettings(process.env);
  const services = [...SERVICES.values()].filter(({ variable, yields }) => !yields || !hasEndpoint(variable));
  // Unlike an unset variable, `false` also overrides the setting in a profile.
  const variable = (/** @type {string} */ setting) => `AWS_${setting.toUpperCase()}`;
  const conflicts = CONFLICTING_SETTINGS.filter((setting) => variable(setting) in process.env || profile.has(setting));
  return Object.fromEntries([
    ...(servesAll && !hasGlobalEndpoint() ? [['AWS_ENDPOINT_URL', endpoint]] : []),
    ...services.map((service) => [service.variable, endpoint]),
    ...conflicts.map((setting) => [variable(setting), 'false']),
    // A client can select another profile, which has this setting.
    ['AWS_IGNORE_CONFIGURED_ENDPOINT_URLS', 'false'],
    ...Object.entries(noProxyVariables(endpoint, process.env)),
  ]);
}

module.exports = {
  blockEnvironment,
  childGetsAllServices,
  endpointVariables,
  overrideIdentity,
  restoreEnvironment,
  setEnvironment,
};
