/** Warnings about faults that have had no effect. */
'use strict';

const { warn } = require('./errors.js');

/** Each warning waits until its fault ends, because the test may still create the key or alias that the fault names. */
class PendingWarnings {
  #listFaults;
  /** @type {Map<number, string | undefined>} */
  #reasons = new Map();

  /** @param {() => Promise<import('./index.js').ActiveFault[]>} listFaults */
  constructor(listFaults) {
    this.#listFaults = listFaults;
  }

  /**
   * @param {number} number
   * @param {string | undefined} reason The cluster's warning about a new fault.
   */
  set(number, reason) {
    this.#reasons.set(number, reason);
  }

  /**
   * Warns about a fault that is about to end, unless it has had an effect.
   * @param {number} number
   * @param {string} [otherwise] The reason to give if the cluster had no warning.
   */
  async end(number, otherwise) {
    const reason = this.#reasons.get(number) ?? otherwise;
    this.#reasons.delete(number);
    if (!reason) return;
    // A cluster that has stopped has no faults.
    const parts = (await this.#listFaults().catch(() => [])).filter((part) => part.number === number);
    if (parts.length > 0 && parts.every(({ effectCount }) => effectCount === 0)) {
      warn(`fault ${number} (${parts[0].description}) has affected no request: ${reason}`);
    }
  }

  /** Warns before all faults end. */
  async endAll() {
    await Promise.all([...this.#reasons.keys()].map((number) => this.end(number)));
  }
}

exports.PendingWarnings = PendingWarnings;
