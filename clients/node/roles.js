/**
 * The roles that `asRole` selects.
 *
 * Each selection has a session and a role URL, at which the cluster itself replaces the root user. Child processes and
 * unpatched copies of the SDK get both through the environment, so they run as the role even with made-up keys. A
 * patched client reads them here for each request, because it may be older than the selection, or have a user's keys or
 * a profile, which the cluster does not replace.
 */
'use strict';

const { profileOf } = require('./keyrum-env.js');
const { issueSelectionPath, issuedPath, kmsEndpoint, plainUrl, selectionPaths, withPath } = require('./role-url.js');
const { ENDPOINT_VARIABLES } = require('./services.js');
const { Override } = require('./variables.js');

/** @import { Session } from './index.js' */

/** @typedef {Record<string, string | undefined>} Environment */

/**
 * A session of a role, and the path of the role's URL.
 * @typedef {{ session: Session, path: string }} Issued
 */

/**
 * One choice of a role, or of none. A stale session is kept, so that a child is rejected instead of being root.
 * @typedef {{ role?: string | null, sourceArn?: string, latest?: Issued, valid?: Promise<Issued> }} Selection
 */

/**
 * The roles of the running clusters. Under the explorer, several have the same endpoint.
 * @type {Set<Roles>}
 */
const running = new Set();

/**
 * The access keys and tokens of all selections. A client may have read one from the environment.
 * @type {Set<string | undefined>}
 */
const selectedCredentials = new Set();

/** The roles that are selected for one cluster. The latest selection is in effect. */
class Roles {
  #createSession;
  #override = new Override();
  /** @type {string | undefined} */
  #endpoint;

  /**
   * @param {(role: string, sourceArn?: string) => Promise<Issued>} createSession
   * @param {Selection} initial
   */
  constructor(createSession, initial) {
    this.#createSession = createSession;
    this.selections = [initial];
  }

  /**
   * Returns the roles of the cluster at an endpoint, if a role is in effect there.
   * @param {string | undefined} endpoint
   */
  static at(endpoint) {
    return [...running].find((roles) => roles.#serves(endpoint) && roles.#current.role != null);
  }

  /**
   * Returns the URL at which a client of this process must call an endpoint now.
   * @param {string} endpoint
   */
  static currentUrl(endpoint) {
    const roles = Roles.at(endpoint);
    const path = roles && roles.#current.latest?.path;
    if (path) return withPath(endpoint, path);
    return selectionPaths.has(issuedPath(endpoint)) || Roles.#isSuspended(endpoint) ? plainUrl(endpoint) : endpoint;
  }

  /**
   * Returns the changes that remove the role URLs from an environment while `asRole(null)` is in effect.
   * @param {Environment} env
   * @returns {Record<string, string>}
   */
  static suspendedUrls(env) {
    const names = ENDPOINT_VARIABLES.filter((name) => issuedPath(env[name] ?? '') && Roles.#isSuspended(env[name]));
    return Object.fromEntries(names.map((name) => [name, plainUrl(env[name] ?? '')]));
  }

  /**
   * Returns whether `asRole(null)` is in effect at an endpoint, which also overrides the URL of `environmentOf`.
   * @param {string | undefined} url
   */
  static #isSuspended(url) {
    return [...running].some((roles) => roles.#serves(url) && roles.selections.length > 1 && !roles.#current.role);
  }

  /** @param {string | undefined} url */
  #serves(url) {
    const plain = url && withPath(url, '').replace(/\/$/, '');
    return Boolean(plain) && [plain, plain?.replace('//localhost:', '//127.0.0.1:')].includes(this.#endpoint);
  }

  get #current() {
    return this.selections[this.selections.length - 1];
  }

  /**
   * Puts a role into effect, or fails without a change.
   * @param {Selection} selection
   */
  async select(selection) {
    await this.#renew(selection);
    this.selections = [...this.selections, selection];
    this.export();
  }

  /** @param {(selection: Selection) => boolean} hasEnded */
  async remove(hasEnded) {
    if (!this.selections.some(hasEnded)) return;
    this.selections = this.selections.filter((selection) => !hasEnded(selection));
    await this.#refresh();
  }

  /**
   * Replaces the sessions, after the cluster has started, stopped or changed its state.
   * @param {string | undefined} endpoint
   */
  async expire(endpoint) {
    this.#endpoint = endpoint;
    if (endpoint) running.add(this);
    else running.delete(this);
    for (const selection of this.selections) selection.valid = undefined;
    await this.#refresh();
  }

  /** Returns a valid session of the role that is in effect. */
  async session() {
    const isStale = !this.#current.valid;
    const session = await this.#renew(this.#current);
    if (isStale) this.export();
    return session;
  }

  /** Whether a role is in effect. */
  get isActive() {
    return this.#current.latest !== undefined;
  }

  /**
   * Returns the variables of an environment that point at the cluster, each with a role's path.
   * @param {Environment} env
   * @param {string} path
   * @returns {Record<string, string>}
   */
  urls(env, path) {
    const names = ENDPOINT_VARIABLES.filter((name) => this.#serves(env[name]));
    return Object.fromEntries(names.map((name) => [name, withPath(env[name] ?? '', path)]));
  }

  /**
   * Returns the variables that give an environment the URL and the latest session of the role in effect.
   * @param {Environment} env
   * @returns {Record<string, string>}
   */
  variables(env) {
    const { latest } = this.#current;
    return latest ? { ...this.urls(env, latest.path), ...sessionVariables(latest.session) } : {};
  }

  /**
   * Returns the changes to a child's environment, which may be older than the selection or have been edited.
   * @param {Environment} env
   * @returns {Environment}
   */
  childVariables(env) {
    const { AWS_ACCESS_KEY_ID: key, AWS_SESSION_TOKEN: token } = env;
    if (key === 'test' || selectedCredentials.has(key) || selectedCredentials.has(token)) {
      return { ...this.variables(env), AWS_SECURITY_TOKEN: undefined };
    }
    // `environmentOf` provides a session together with its own URL.
    const hasOwnRole = key?.startsWith('ASIA') && kmsEndpoint(env) !== plainUrl(kmsEndpoint(env));
    const { latest } = this.#current;
    return latest && !hasOwnRole ? this.urls(env, latest.path) : {};
  }

  /** Puts the URL and the session into this process's environment, if that points at the cluster. */
  export() {
    this.withdraw();
    const { env } = process;
    this.#override.set(Roles.suspendedUrls(env));
    if (!this.isActive || !this.#serves(kmsEndpoint(env))) return;
    const { region } = profileOf(env);
    const regions = { AWS_REGION: env.AWS_REGION || region, AWS_DEFAULT_REGION: env.AWS_DEFAULT_REGION || region };
    // Some SDKs prefer the last two variables to the session's.
    const unset = { AWS_PROFILE: undefined, AWS_SECURITY_TOKEN: undefined };
    this.#override.set({ ...this.variables(env), ...(region && regions), ...unset });
  }

  /** Removes the URL and the session from this process's environment. */
  withdraw() {
    this.#override.undo();
  }

  async #refresh() {
    // A reset may have deleted the role. The next request reports that, unless the test creates it again.
    if (this.#endpoint) await this.#renew(this.#current).catch(() => {});
    this.export();
  }

  /** @param {Selection} selection */
  async #renew(selection) {
    if (selection.role == null) return undefined;
    try {
      const { session, path } = await (selection.valid ??= this.#createSession(selection.role, selection.sourceArn));
      selection.latest = { session, path: issueSelectionPath(path) };
      selectedCredentials.add(session.accessKeyId).add(session.sessionToken);
      return session;
    } catch (error) {
      selection.valid = undefined;
      throw error;
    }
  }
}

/** @param {Session} session */
function sessionVariables({ accessKeyId, secretAccessKey, sessionToken }) {
  return { AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey, AWS_SESSION_TOKEN: sessionToken };
}

exports.Roles = Roles;
exports.sessionVariables = sessionVariables;
