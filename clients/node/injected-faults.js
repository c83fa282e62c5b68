/** The scopes of the faults that a `Cluster` has injected, and what a report needs to know about those that have ended. */
'use strict';

const { hasStatus, request } = require('./control.js');
const { createScope, runScope } = require('./scope.js');
const { PendingWarnings } = require('./warnings.js');

/** @import { Cluster, FaultScope, Scope } from './index.js' */

/** @typedef {{ number: number, warning?: string }} Injected The response to an injection. */

/** @typedef {((scope: FaultScope) => unknown) | undefined} Callback */

class InjectedFaults {
  /**
   * The faults whose callbacks have thrown since the last reset or restore.
   * @type {{ number: number, error: any }[]}
   */
  #interrupted = [];
  /**
   * The latest scope of each fault number.
   * @type {Map<number, Scope>}
   */
  #scopes = new Map();
  #cluster;
  #currentServer;

  /**
   * @param {Pick<Cluster, 'endpoint' | 'isRunning' | 'faults'>} cluster
   * @param {() => unknown} currentServer Returns a value that changes when the cluster is stopped or started.
   */
  constructor(cluster, currentServer) {
    this.#cluster = cluster;
    this.#currentServer = currentServer;
    this.warnings = new PendingWarnings(() => cluster.faults());
  }

  /** Forgets the faults that have ended. */
  forget() {
    this.#interrupted = [];
  }

  /**
   * Returns the numbers of the faults whose callbacks these errors have left.
   * @param {any[]} [errors] By default, the latest such error.
   */
  interruptedBy(errors = this.#interrupted.slice(-1).map(({ error }) => error)) {
    // Vitest reports only a copy of an error.
    const textOf = (/** @type {any} */ error) => error?.message ?? error;
    const texts = errors.flatMap((error) => [error, error?.cause ?? error]).map(textOf);
    return this.#interrupted.filter(({ error }) => texts.includes(textOf(error))).map(({ number }) => number);
  }

  /**
   * Runs the scope of a fault whose number may be reused.
   * @param {Injected} injected
   * @param {string} kind
   * @param {boolean} mustMatch Whether to warn if the fault has had no effect when the scope ends.
   * @param {Callback} callback
   */
  runReusable(injected, kind, mustMatch, callback) {
    const isActive = async () => {
      // Once such a fault has ended, the cluster gives its number to the next fault.
      const faults = await this.#cluster.faults();
      const own = faults.find(({ number, fault }) => number === injected.number && fault === kind);
      if (mustMatch && own) await this.warnings.end(own.number, 'check its filters');
      return Boolean(own);
    };
    return this.run(injected, isActive, callback);
  }

  /**
   * Runs the scope of a fault. It clears the fault's number only if no later scope has that number.
   * @param {Injected} injected
   * @param {() => Promise<boolean>} isActive Returns false if the number may belong to another fault by now.
   * @param {Callback} callback
   */
  run({ number, warning }, isActive, callback) {
    const server = this.#currentServer();
    const scope = createScope(async () => {
      if (this.#currentServer() !== server || !this.#cluster.isRunning || this.#scopes.get(number) !== scope) return;
      if (await isActive()) await this.#clear(number);
    });
    this.#scopes.set(number, scope);
    this.warnings.set(number, warning);

    return runScope(Object.assign(scope, { number }), callback).catch((error) => {
      this.#interrupted.push({ number, error });
      throw error;
    });
  }

  /** @param {number} number */
  async #clear(number) {
    await this.warnings.end(number);
    try {
      await request(this.#cluster.endpoint, 'DELETE', `faults/${number}`);
    } catch (error) {
      // `heal`, `reset` or `restore` has already cleared the fault.
      if (!hasStatus(error, 404)) throw error;
    }
  }
}

exports.InjectedFaults = InjectedFaults;
