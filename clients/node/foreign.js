/** Keeps a test from using credentials that may be real. `keyrum env` decides which ones are, and what replaces them. */
'use strict';

const { SELECTORS, profileOf } = require('./keyrum-env.js');

/** @typedef {Record<string, string | undefined>} Environment */

const SECRET = 'AWS_SECRET_ACCESS_KEY';

/** The variables of `keyrum env` that do not select an identity. */
const OTHER_VARIABLE = /^(?!AWS_)|^AWS_(ENDPOINT_URL|IGNORE_|USE_|REGION$|DEFAULT_REGION$)/;

/** A profile or web identity that the test file selects itself is not the machine's, and its role may be created later. */
const inherited = { ...process.env };

/** The changes that make the identity in `process.env` useless on AWS, for one cluster. */
class ForeignIdentity {
  #printEnvironment;
  /** @type {Map<string, Environment>} */
  #decisions = new Map();
  /** Whether the root user's keys in the environment override a foreign identity. */
  #hasSuppliedKeys = false;

  /** @param {(env: Environment) => Promise<string>} printEnvironment Runs `keyrum env --json` for the cluster. */
  constructor(printEnvironment) {
    this.#printEnvironment = printEnvironment;
  }

  /**
   * Returns the variables to change. `undefined` unsets a variable.
   * @returns {Promise<Environment>}
   */
  async changes() {
    const env = { ...process.env };
    const checksSelection = SELECTORS.every((name) => env[name] === inherited[name]) && profileOf(env).selectsIdentity;
    const checksKeys = env[SECRET] && env[SECRET] !== 'test';
    if (!checksSelection && !checksKeys) return {};

    const decided = Object.entries(await this.#decide(env));
    const isWanted = (/** @type {string} */ name) => (checksSelection ? !OTHER_VARIABLE.test(name) : name === SECRET);
    const changes = Object.fromEntries(decided.filter(([name, value]) => isWanted(name) && value !== env[name]));
    this.#hasSuppliedKeys ||= changes.AWS_ACCESS_KEY_ID === 'test';

    const region = 'AWS_PROFILE' in changes && profileOf(env).region;
    if (!region) return changes;
    return { ...changes, AWS_REGION: env.AWS_REGION || region, AWS_DEFAULT_REGION: env.AWS_DEFAULT_REGION || region };
  }

  /** @param {Environment} env */
  async #decide(env) {
    const identity = JSON.stringify(['AWS_ACCESS_KEY_ID', SECRET, ...SELECTORS].map((name) => env[name]));
    // Whether the cluster has a web identity's role depends on the hooks that have run.
    const known = env.AWS_WEB_IDENTITY_TOKEN_FILE ? undefined : this.#decisions.get(identity);
    if (known) return known;

    // Without these variables, `keyrum env` neither creates a session nor replaces that of an outer command.
    const unset = { KEYRUM_ROLE: undefined, KEYRUM_ROLE_SOURCE_ARN: undefined, KEYRUM_SESSION_KEY: undefined };
    // With this one, it takes the root user's keys for its own, which it may withdraw.
    const earlier = this.#hasSuppliedKeys && { KEYRUM_ENDPOINT: env.AWS_ENDPOINT_URL_KMS };
    const printed = JSON.parse(await this.#printEnvironment({ ...env, ...unset, ...earlier }));
    const decision = Object.fromEntries(Object.entries(printed).map(([name, value]) => [name, value ?? undefined]));
    this.#decisions.set(identity, decision);
    return decision;
  }
}

exports.ForeignIdentity = ForeignIdentity;
