/** The scopes of the faults that a `Cluster` has injected, and what a report needs to know about those that have ended. */
'use strict';

const { hasStatus, request } = require('./control.js');
const { createScope, runScope } = require('./scope.js');

/** @import { Cluster, FaultScope } from './index.js' */

class InjectedFaults {
  /**
   * The faults whose callbacks have thrown since the last reset or restore.
   * @type {{ number: number, error: any }[]}
   */
  #interrupted = [];
  #cluster;
  #currentServer;

  /**
   * @param {Pick<Cluster, 'endpoint' | 'isRunning'>} cluster
   * @param {() => unknown} currentServer Returns a value that changes when the cluster is stopped or started.
   */
  constructor(cluster, currentServer) {
    this.#cluster = cluster;
    this.#currentServer = currentServer;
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
   * Runs the scope of a fault, which clears that fault when it ends.
   * @param {number} number
   * @param {((scope: FaultScope) => unknown) | undefined} callback
   */
  run(number, callback) {
    const server = this.#currentServer();
    const scope = createScope(async () => {
      if (this.#currentServer() === server && this.#cluster.isRunning) await this.#clear(number);
    });
    return runScope(Object.assign(scope, { number }), callback).catch((error) => {
      this.#interrupted.push({ number, error });
      throw error;
    });
  }

  /** @param {number} number */
  async #clear(number) {
    try {
      await request(this.#cluster.endpoint, 'DELETE', `faults/${number}`);
    } catch (error) {
      // `heal`, `reset` or `restore` has already cleared the fault.
      if (!hasStatus(error, 404)) throw error;
    }
  }
}

exports.InjectedFaults = InjectedFaults;
