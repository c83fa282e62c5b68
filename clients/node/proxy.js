/** Keeps a cluster's requests from the HTTP proxy in the environment, which still gets those of other hosts. */
'use strict';

/** Some clients accept these variables in any mix of cases. */
const PROXY_VARIABLE = /^(http|https|all)_proxy$/i;

/**
 * Returns both spellings of NO_PROXY, each extended by the host of `endpoint`, if the environment names a proxy.
 * @param {string} endpoint
 * @param {Record<string, string | undefined>} env
 * @returns {Record<string, string>}
 */
function noProxyVariables(endpoint, env) {
  // On macOS, NO_PROXY alone would turn off the system's proxy for all hosts.
  if (!Object.keys(env).some((name) => PROXY_VARIABLE.test(name) && env[name])) return {};

  // Clients disagree on whether an IPv6 address has brackets here.
  const { hostname } = new URL(endpoint);
  const hosts = [...new Set([hostname.replace(/[[\]]/g, ''), hostname])];

  const extend = (value = '') => {
    // `*` matches all hosts only if it is the whole value.
    if (value === '*') return value;
    const listed = value.split(',').map((entry) => entry.trim());
    return [value, ...hosts.filter((host) => !listed.includes(host))].filter(Boolean).join(',');
  };
  // Clients prefer different spellings, so a new variable must not hide the hosts of the existing one.
  return { NO_PROXY: extend(env.NO_PROXY || env.no_proxy), no_proxy: extend(env.no_proxy || env.NO_PROXY) };
}

module.exports = { noProxyVariables };
