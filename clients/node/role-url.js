/**
 * Role URLs: the cluster's URL with a path, at which credentials that would be the root user's act as a role.
 *
 * The `keyrum` binary provides the path with each session.
 */
'use strict';

const START = /^(\w+:\/\/[^/?]*)(\/_keyrum\/role\/[^/?]*)?/;

/**
 * The paths that this process has handed out. Any other one is its user's own choice.
 * @type {Set<string>}
 */
const issuedPaths = new Set();

/**
 * Those of them that belong to a selection, and so end with it. The paths of `environmentOf` never end.
 * @type {Set<string>}
 */
const selectionPaths = new Set();

/**
 * Hands out a path of the same role that `environmentOf` never has, by escaping the account's first digit.
 * @param {string} path
 */
function issueSelectionPath(path) {
  const escaped = path.replace(/(?<=\/role\/)\d/, (digit) => `_${digit.charCodeAt(0).toString(16)}`);
  issuedPaths.add(escaped);
  selectionPaths.add(escaped);
  return escaped;
}

/**
 * Returns the role's path in a URL if this process has handed it out, or else an empty string.
 * @param {string} url
 */
function issuedPath(url) {
  const path = START.exec(url)?.[2] ?? '';
  return issuedPaths.has(path) ? path : '';
}

/**
 * Returns a URL with a role's path, in place of the one that it may have.
 * @param {string} url
 * @param {string} path
 */
function withPath(url, path) {
  return url.replace(START, (_, origin) => origin + path);
}

/**
 * Returns a URL without the path of a role that this process has handed out.
 * @param {string} url
 */
function plainUrl(url) {
  return issuedPath(url) ? withPath(url, '') : url;
}

/**
 * Returns the URL that an environment gives KMS clients, or an empty string.
 * @param {Record<string, string | undefined>} env
 */
function kmsEndpoint(env) {
  return env.AWS_ENDPOINT_URL_KMS || env.AWS_ENDPOINT_URL || '';
}

module.exports = {
  issueSelectionPath,
  issuedPath,
  issuedPaths,
  kmsEndpoint,
  plainUrl,
  selectionPaths,
  withPath,
};
