/**
 * Role URLs: the cluster's URL with a path, at which credentials that would be the root user's act as a role.
 *
 * The `keyrum` binary provides the path with each session.
 */
'use strict';

const ENDPOINT_VARIABLES = ['AWS_ENDPOINT_URL', 'AWS_ENDPOINT_URL_KMS', 'AWS_ENDPOINT_URL_STS', 'AWS_ENDPOINT_URL_IAM'];

const START = /^(\w+:\/\/[^/?]*)(\/_keyrum\/role\/[^/?]*)?/;

/**
 * The paths that this process has handed out. Any other one is its user's own choice.
 * @type {Set<string>}
 */
const issuedPaths = new Set();

/**
 * Returns a URL with a role's path, in place of the one that it may have.
 * @param {string} url
 * @param {string} path
 */
function withPath(url, path) {
  return url.replace(START, (_, origin) => origin + path);
}

/**
 * Returns a URL without the path of a role that this process has selected.
 * @param {string} url
 */
function plainUrl(url) {
  return issuedPaths.has(START.exec(url)?.[2] ?? '') ? withPath(url, '') : url;
}

/**
 * Returns the URL that an environment gives KMS clients, or an empty string.
 * @param {Record<string, string | undefined>} env
 */
function kmsEndpoint(env) {
  return env.AWS_ENDPOINT_URL_KMS || env.AWS_ENDPOINT_URL || '';
}

module.exports = { ENDPOINT_VARIABLES, issuedPaths, kmsEndpoint, plainUrl, withPath };
