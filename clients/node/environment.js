/** Points the AWS clients of this process at a fixture's cluster through `process.env`, and redirects existing ones. */
'use strict';

const { configuredEndpoints, missingSettings, profileSettings } = require('./aws-config.js');
const { followSelectedIdentity } = require('./identity.js');
const { noProxyVariables } = require('./proxy.js');
const { ENDPOINT_VARIABLES, kmsEndpoint, plainUrl, withPath } = require('./role-url.js');
const { DEAD_ENDPOINT, redirectClients, unlessAws } = require('./sdk.js');
const { Override } = require('./variables.js');

/** @typedef {Record<string, string | undefined>} Environment */

/** Settings with which an SDK ignores or rejects an endpoint URL. */
const CONFLICTING_SETTINGS = ['ignore_configured_endpoint_urls', 'use_dualstack_endpoint', 'use_fips_endpoint'];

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
  override.set(endpointSettings(endpoint, forwards));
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
    return override.set(endpointSettings(remaining));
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
    variables[`AWS_ENDPOINT_URL_${service}`] ? destination(endpoint, url, isExplicit) : undefined,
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

  const settings = Object.entries(endpointSettings(endpoint));
  const urls = settings.filter(([name]) => ENDPOINT_VARIABLES.includes(name) && strays(name));
  const conflicts = urls.length > 0 ? settings.filter(([, value]) => value === 'false') : [];
  const changes = Object.fromEntries([...urls, ...conflicts]);

  // The test may have given the child a proxy.
  const reached = plainUrl(kmsEndpoint({ ...env, ...changes }));
  return { ...changes, ...(ownEndpoints.has(reached) && noProxyVariables(reached, env)) };
}

/**
 * Returns the environment for `keyrum dev`. Its init scripts inherit AWS_ENDPOINT_URL_IAM, which must not name another
 * cluster or the dead address.
 * @returns {Environment}
 */
function serverEnvironment() {
  if (!namesCluster('AWS_ENDPOINT_URL_IAM')) return process.env;
  // AWS_ENDPOINT_URL keeps `childEndpoints` from restoring IAM's variable. `keyrum dev` replaces it for its scripts.
  return { ...process.env, AWS_ENDPOINT_URL: [...endpoints.values()].at(-1), AWS_ENDPOINT_URL_IAM: undefined };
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
  if (process.env.AWS_ENDPOINT_URL) return !namesCluster('AWS_ENDPOINT_URL');
  const profile = profileSettings(process.env);
  return profile.has('endpoint_url') || profile.has('services');
}

/**
 * Returns the variables that point KMS, STS and IAM at `endpoint`, and all services if the cluster `forwards`. Only KMS
 * and STS lose an endpoint of the user's. The endpoint of another Keyrum cluster is not one.
 * @param {string} endpoint
 * @param {boolean} [forwards]
 * @returns {Record<string, string>}
 */
function endpointVariables(endpoint, forwards = false) {
  ownEndpoints.add(endpoint);
  const profile = profileSettings(process.env);
  const isElsewhere = process.env.AWS_ENDPOINT_URL_IAM ? !namesCluster('AWS_ENDPOINT_URL_IAM') : hasGlobalEndpoint();
  const services = isElsewhere ? ['KMS', 'STS'] : ['KMS', 'STS', 'IAM'];
  // Unlike an unset variable, `false` also overrides the setting in a profile.
  const variable = (/** @type {string} */ setting) => `AWS_${setting.toUpperCase()}`;
  const conflicts = CONFLICTING_SETTINGS.filter((setting) => variable(setting) in process.env || profile.has(setting));
  return Object.fromEntries([
    ...(forwards && !hasGlobalEndpoint() ? [['AWS_ENDPOINT_URL', endpoint]] : []),
    ...services.map((service) => [`AWS_ENDPOINT_URL_${service}`, endpoint]),
    ...conflicts.map((setting) => [variable(setting), 'false']),
    ...Object.entries(noProxyVariables(endpoint, process.env)),
  ]);
}

/**
 * @param {string} endpoint
 * @param {boolean} [forwards]
 */
function endpointSettings(endpoint, forwards = false) {
  return {
    ...endpointVariables(endpoint, forwards),
    // A client can select another profile, which has this setting.
    AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: 'false',
  };
}

module.exports = { blockEnvironment, endpointVariables, restoreEnvironment, serverEnvironment, setEnvironment };
