/**
 * Asks `keyrum env --offline`, which reads AWS's profiles and chooses variables without a cluster.
 *
 * The hooks for child processes cannot wait, so the command runs synchronously. Its answers are cached.
 */
'use strict';

const { spawnSync } = process.getBuiltinModule('node:child_process');
const fs = process.getBuiltinModule('node:fs');
const os = process.getBuiltinModule('node:os');

const { EXACT } = require('./children.js');
const { KeyrumError } = require('./errors.js');
const { findProgram, isProgram } = require('./program.js');
const { DEAD_ENDPOINT, ENDPOINT_VARIABLES } = require('./services.js');

/** @typedef {Record<string, string | undefined>} Environment */

/**
 * Groups of variables, in which null unsets one, and facts about the environment.
 * @typedef {Record<'endpoints' | 'settings' | 'proxy' | 'region', Record<string, string>> & {
 *   credentials: Record<string, string | null>, current: Record<string, { kind: 'aws' | 'keyrum' | 'other' }>,
 *   files: string[], configured_endpoints: string[], selects_identity: boolean,
 *   profile: Partial<Record<'region' | 'role_arn' | 'credential_source', string | null>>,
 * }} Answer
 */

/** The variables that select a profile or another source of credentials. */
const SELECTORS = [
  'AWS_PROFILE',
  'AWS_ROLE_ARN',
  'AWS_CONFIG_FILE',
  'AWS_SHARED_CREDENTIALS_FILE',
  'AWS_WEB_IDENTITY_TOKEN_FILE',
  'AWS_CONTAINER_CREDENTIALS_RELATIVE_URI',
  'AWS_CONTAINER_CREDENTIALS_FULL_URI',
];

/** The variables that the command reads. The SDK for JavaScript ignores AWS_DEFAULT_PROFILE. */
const INPUT = /^AWS_(?!DEFAULT_PROFILE$)|^KEYRUM_ENDPOINT$|^HOME$|_proxy$/i;

/** The variables whose values do not matter, as long as they have one. */
const CREDENTIAL = /^AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|SECURITY_TOKEN)$/;

/**
 * The answer for the dead endpoint if the command fails. It keeps all clients from AWS, and trusts no profile.
 * @type {Answer}
 */
const CLOSED = {
  endpoints: Object.fromEntries(ENDPOINT_VARIABLES.map((name) => [name, DEAD_ENDPOINT])),
  settings: { AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: 'false' },
  proxy: {},
  region: {},
  credentials: {},
  current: { AWS_ENDPOINT_URL: { kind: 'aws' } },
  files: [],
  configured_endpoints: [],
  selects_identity: true,
  profile: {},
};

/** @type {Map<string, { answer: Answer, versions: string }>} */
const cache = new Map();

/** @type {string | undefined} */
let program;

/** @param {string | undefined} named A cluster's `program` option, which may be the only way to the binary. */
function useProgram(named) {
  if (named && isProgram(named)) program = findProgram(named);
}

/**
 * Returns the variables that point an environment's clients at a URL.
 * @param {Environment} env
 * @param {string} url
 * @param {{ region?: string, own?: string[] }} [options] The default Region, and this process's other clusters.
 * @returns {Answer}
 */
function askEnvironment(env, url, { region = 'us-east-1', own = [] } = {}) {
  const args = ['env', '--offline', url, '--region', region, ...own.flatMap((other) => ['--own', other])];
  const inputs = Object.entries({ ...env, HOME: env.HOME || os.homedir() })
    .filter(([name, value]) => INPUT.test(name) && value !== undefined)
    .map(([name, value]) => [name, value && CREDENTIAL.test(name) ? 'set' : value]);
  const key = JSON.stringify([args, inputs.toSorted()]);
  const known = cache.get(key);
  if (known && known.versions === versionsOf(known.answer.files)) return known.answer;

  try {
    const answer = run(args, Object.fromEntries(inputs));
    cache.set(key, { answer, versions: versionsOf(answer.files) });
    return answer;
  } catch (error) {
    // The start of a cluster reports the cause.
    if (url === DEAD_ENDPOINT) return CLOSED;
    throw error;
  }
}

/**
 * @param {string[]} args
 * @param {Environment} inputs
 * @returns {Answer}
 */
function run(args, inputs) {
  const env = { ...inputs, PATH: process.env.PATH, [EXACT]: '1' };
  const { status, error, stdout, stderr } = spawnSync(findProgram(program), args, { env, encoding: 'utf8' });
  if (status === 0) return JSON.parse(stdout);
  const cause = error?.message ?? stderr.trim();
  throw new KeyrumError(`\`keyrum env\` failed. Check that the binary has this package's version: ${cause}`);
}

/** @param {string[]} files */
function versionsOf(files) {
  const versionOf = (/** @type {string} */ file) => {
    try {
      const { mtimeNs, size } = fs.statSync(file, { bigint: true });
      return `${mtimeNs} ${size}`;
    } catch {
      return 'missing';
    }
  };
  return files.map(versionOf).join();
}

/**
 * Returns the facts about an environment's profile. `selectsIdentity` ignores the access key variables, and
 * `hasEndpoint` is true if the profile has endpoints that AWS_ENDPOINT_URL would override.
 * @param {Environment} env
 */
function profileOf(env) {
  const selection = Object.fromEntries(['HOME', ...SELECTORS].map((name) => [name, env[name]]));
  const { profile, selects_identity: selectsIdentity, current } = askEnvironment(selection, DEAD_ENDPOINT);
  const hasEndpoint = current.AWS_ENDPOINT_URL.kind === 'other';
  return { ...profile, region: profile.region ?? undefined, selectsIdentity, hasEndpoint };
}

/**
 * Returns the variables that keep an environment's proxy from the requests to a URL.
 * @param {Environment} env
 * @param {string} url
 */
function proxyVariables(env, url) {
  const proxies = Object.entries(env).filter(([name]) => /_proxy$/i.test(name));
  return proxies.length > 0 ? askEnvironment(Object.fromEntries(proxies), url).proxy : {};
}

module.exports = { SELECTORS, askEnvironment, profileOf, proxyVariables, useProgram };
