/** The roles that `asRole` selects. SDK clients read the session here, and child processes from the environment. */
'use strict';

const { profileSettings } = require('./aws-config.js');
const { Override } = require('./variables.js');

/** @import { Session } from './index.js' */

/**
 * One choice of a role, or of none. A stale `session` is kept, so that a child is rejected instead of being root.
 * @typedef {{ role?: string | null, sourceArn?: string, session?: Session, valid?: Promise<Session> }} Selection
 */

/**
 * The roles of the running clusters. Under the explorer, several have the same endpoint.
 * @type {Set<Roles>}
 */
const running = new Set();

/** The roles that are selected for one cluster. The latest selection is in effect. */
class Roles {
  #createSession;
  #override = new Override();
  /** @type {string | undefined} */
  #endpoint;

  /**
   * @param {(role: string, sourceArn?: string) => Promise<Session>} createSession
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
    const names = [endpoint, endpoint?.replace('//localhost:', '//127.0.0.1:')];
    return [...running].find((roles) => names.includes(roles.#endpoint) && roles.#current.role != null);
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

  /** The environment variables with the latest session. */
  get variables() {
    return this.#current.session && sessionVariables(this.#current.session);
  }

  /** Puts the session into this process's environment, if that points at the cluster. */
  export() {
    this.withdraw();
    const { env } = process;
    const endpoint = env.AWS_ENDPOINT_URL_KMS || env.AWS_ENDPOINT_URL;
    if (!this.variables || !endpoint || endpoint !== this.#endpoint) return;
    const region = profileSettings(env).get('region');
    const regions = { AWS_REGION: env.AWS_REGION || region, AWS_DEFAULT_REGION: env.AWS_DEFAULT_REGION || region };
    // Some SDKs prefer the last two variables to the session's.
    const unset = { AWS_PROFILE: undefined, AWS_SECURITY_TOKEN: undefined };
    this.#override.set({ ...this.variables, ...(region && regions), ...unset });
  }

  /** Removes the session from this process's environment. */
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
      return (selection.session = await (selection.valid ??= this.#createSession(selection.role, selection.sourceArn)));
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

module.exports = { Roles, sessionVariables };
