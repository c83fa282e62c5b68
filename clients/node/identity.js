/**
 * Makes an identity that a test selects in `process.env` take effect.
 *
 * SDKs disagree on whether access keys or a profile take precedence. Under the fixture, the one that the test has
 * changed does, in this process and in its children.
 */
'use strict';

const { interceptChildren } = require('./children.js');
const { KeyrumError } = require('./errors.js');
const { SELECTORS, profileOf } = require('./keyrum-env.js');
const { kmsEndpoint } = require('./role-url.js');
const { Roles } = require('./roles.js');
const { ENDPOINT_VARIABLES } = require('./services.js');
const { realProcess } = require('./variables.js');

/** @typedef {Record<string, string | undefined>} Environment */

const KEYS = ['AWS_ACCESS_KEY_ID', 'AWS_SECRET_ACCESS_KEY', 'AWS_SESSION_TOKEN'];

/**
 * The environment before any test could change it.
 * @type {Environment}
 */
let initial = {};

/**
 * The environment whose identity was foreign, and the changes that it got.
 * @type {{ before: Environment, changes: Environment } | undefined}
 */
let overridden;

/**
 * Returns an environment without the default keys or profile that would hide the test's choice.
 * @param {Environment} env
 * @returns {Environment}
 */
function preferSelected(env) {
  const hasOwnKeys = ![undefined, 'test', initial.AWS_ACCESS_KEY_ID].includes(env.AWS_ACCESS_KEY_ID);
  const isChanged = SELECTORS.some((name) => env[name] !== initial[name]);
  if (hasOwnKeys && env.AWS_PROFILE && !isChanged) {
    const { region } = profileOf(env);
    return { AWS_REGION: region, AWS_DEFAULT_REGION: region, ...env, AWS_PROFILE: undefined };
  }
  // The explorer supplies its keys even if the initial profile has a role. With `credential_source`, the role needs them.
  const profile = env.AWS_ACCESS_KEY_ID === 'test' && env.AWS_PROFILE ? profileOf(env) : undefined;
  const hidesRole = profile?.role_arn && profile.credential_source !== 'Environment';
  if (hasOwnKeys || !(isChanged || hidesRole) || !profileOf(env).selectsIdentity) return env;
  return { ...env, ...Object.fromEntries(KEYS.map((name) => [name, undefined])) };
}

/** Returns a text that changes with the identity in `process.env`. */
function selectedIdentity() {
  return JSON.stringify([KEYS[0], ...SELECTORS].map((name) => process.env[name]));
}

/**
 * Returns a new provider of the credentials that `process.env` selects.
 * @param {any} config The configuration of an SDK client.
 * @returns {(options?: object) => Promise<any>}
 */
function selectedProvider(config) {
  const env = preferSelected(process.env);
  const [accessKeyId, secretAccessKey, sessionToken] = KEYS.map((name) => env[name]);
  if (accessKeyId && !env.AWS_PROFILE) return async () => ({ accessKeyId, secretAccessKey, sessionToken });
  if (env.AWS_PROFILE && env.AWS_PROFILE !== initial.AWS_PROFILE && !profileOf(env).selectsIdentity) {
    throw new KeyrumError(
      `AWS_PROFILE is ${env.AWS_PROFILE}, but no such profile has credentials: correct it, or call cluster.asRole`,
    );
  }
  // With a profile, the SDK skips the keys in the environment.
  const profile = env.AWS_PROFILE || 'default';
  return config.credentialDefaultProvider({ profile, ignoreCache: true, parentClientConfig: config });
}

/**
 * Returns a child's variables with the selected identity.
 * @param {Environment} env
 * @param {(env: Environment) => Environment} endpointsOf
 */
function childVariables(env, endpointsOf) {
  // Under Jest, a child would not inherit the test's changes.
  if (realProcess !== process && Object.entries(realProcess.env).every(([name, value]) => env[name] === value)) {
    for (const name of [...KEYS, ...SELECTORS, ...ENDPOINT_VARIABLES]) {
      if (env[name] === realProcess.env[name]) env[name] = process.env[name];
    }
  }
  // The child's environment may be empty, or have been copied while it had a foreign identity.
  const hasForeignIdentity =
    overridden && [KEYS[0], ...SELECTORS].every((name) => [undefined, overridden?.before[name]].includes(env[name]));
  if (hasForeignIdentity) Object.assign(env, { [KEYS[0]]: overridden?.before[KEYS[0]] }, overridden?.changes);
  Object.assign(env, endpointsOf(env));
  Object.assign(env, Roles.at(kmsEndpoint(env))?.childVariables(env) ?? Roles.suspendedUrls(env));
  return hasForeignIdentity ? env : preferSelected(env);
}

/**
 * Takes the changes to a foreign identity for a part of the default one. Call this function before applying them.
 * @param {Environment} changes
 */
function noteOverride(changes) {
  if (Object.keys(changes).length === 0) return;
  overridden = { before: { ...process.env }, changes };
  Object.assign(initial, changes);
}

/**
 * Takes the current identity as the default, and adjusts child processes until the returned function is called.
 * @param {(env: Environment) => Environment} endpointsOf Returns the changes that point a child at the cluster.
 */
function followSelectedIdentity(endpointsOf) {
  initial = { ...process.env };
  overridden = undefined;
  return interceptChildren((env) => childVariables(env, endpointsOf));
}

module.exports = { followSelectedIdentity, noteOverride, selectedIdentity, selectedProvider };
