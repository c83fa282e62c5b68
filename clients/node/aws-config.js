/** Checks whether AWS clients have a Region and credentials, using only the environment and the shared files. */
'use strict';

const fs = process.getBuiltinModule('node:fs');
const os = process.getBuiltinModule('node:os');
const path = process.getBuiltinModule('node:path');

/** Variables that select a source of credentials. */
const SOURCE_VARIABLES = [
  'AWS_WEB_IDENTITY_TOKEN_FILE',
  'AWS_CONTAINER_CREDENTIALS_RELATIVE_URI',
  'AWS_CONTAINER_CREDENTIALS_FULL_URI',
];

/** Profile settings that select a source of credentials. */
const CREDENTIAL_SETTINGS = [
  'aws_access_key_id',
  'credential_process',
  'login_session',
  'role_arn',
  'sso_session',
  'sso_start_url',
];

/**
 * Returns the variables that supply a missing Region and missing credentials. `undefined` unsets a variable.
 * @param {Record<string, string | undefined>} env
 * @param {string} defaultRegion
 * @returns {Record<string, string | undefined>}
 */
function missingSettings(env, defaultRegion) {
  const profile = profileSettings(env);
  /** @type {Record<string, string | undefined>} */
  const settings = {};
  if (!profile.has('region')) {
    // The SDK for JavaScript reads only AWS_REGION, and boto3 reads only AWS_DEFAULT_REGION.
    if (!env.AWS_REGION) settings.AWS_REGION = env.AWS_DEFAULT_REGION || defaultRegion;
    if (!env.AWS_DEFAULT_REGION) settings.AWS_DEFAULT_REGION = env.AWS_REGION || defaultRegion;
  }
  // The SDK ignores access key variables while AWS_PROFILE is set.
  if ((env.AWS_ACCESS_KEY_ID && env.AWS_SECRET_ACCESS_KEY) || env.AWS_PROFILE || selectsIdentity(env)) return settings;
  return { ...settings, AWS_ACCESS_KEY_ID: 'test', AWS_SECRET_ACCESS_KEY: 'test', AWS_SESSION_TOKEN: undefined };
}

/**
 * Returns whether an environment or its profile has a source of credentials, apart from access key variables.
 * @param {Record<string, string | undefined>} env
 */
function selectsIdentity(env) {
  const profile = profileSettings(env);
  return SOURCE_VARIABLES.some((name) => env[name]) || CREDENTIAL_SETTINGS.some((name) => profile.has(name));
}

/**
 * Returns whether the active profile configures endpoints, which AWS_ENDPOINT_URL would override.
 * @param {Record<string, string | undefined>} env
 */
function hasProfileEndpoint(env) {
  const profile = profileSettings(env);
  return profile.has('endpoint_url') || profile.has('services');
}

/**
 * Returns the active profile's settings in the shared config and credentials files.
 * @param {Record<string, string | undefined>} env
 */
function profileSettings(env) {
  const profile = env.AWS_PROFILE || 'default';
  const configSections = profile === 'default' ? ['default', 'profile default'] : [`profile ${profile}`];
  return new Map([
    ...settingsIn(readSharedFile(env, env.AWS_CONFIG_FILE || '~/.aws/config'), configSections),
    ...settingsIn(readSharedFile(env, env.AWS_SHARED_CREDENTIALS_FILE || '~/.aws/credentials'), [profile]),
  ]);
}

/**
 * Returns the endpoint URLs in the environment and the shared config file, which the cluster takes the place of.
 * @param {Record<string, string | undefined>} env
 */
function configuredEndpoints(env) {
  const inFile = readSharedFile(env, env.AWS_CONFIG_FILE || '~/.aws/config').match(/(?<=endpoint_url *= *)\S+/g) ?? [];
  const urls = [env.AWS_ENDPOINT_URL, env.AWS_ENDPOINT_URL_KMS, env.AWS_ENDPOINT_URL_STS, ...inFile];
  return urls.flatMap((url) => (url ? [url.replace(/\/$/, '')] : []));
}

/**
 * @param {Record<string, string | undefined>} env
 * @param {string} file
 */
function readSharedFile(env, file) {
  try {
    return fs.readFileSync(file.startsWith('~/') ? path.join(env.HOME || os.homedir(), file.slice(2)) : file, 'utf8');
  } catch {
    // The SDK also treats an unreadable file as empty.
    return '';
  }
}

/**
 * Returns the names and values in these sections of an INI file.
 * @param {string} text
 * @param {string[]} sections
 */
function settingsIn(text, sections) {
  /** @type {[string, string][]} */
  const settings = [];
  let selected = false;
  for (const raw of text.split('\n')) {
    const line = raw.replace(/(^|\s)[#;].*/, '').trim();
    const header = /^\[(.*)\]$/.exec(line);
    if (header) selected = sections.includes(header[1].replace(/["']/g, '').replace(/\s+/g, ' ').trim());
    const setting = /^(\w+)\s*=\s*(\S+)/.exec(line);
    if (selected && setting) settings.push([setting[1], setting[2]]);
  }
  return settings;
}

module.exports = {
  SOURCE_VARIABLES,
  configuredEndpoints,
  hasProfileEndpoint,
  missingSettings,
  profileSettings,
  selectsIdentity,
};
