export { PendingWarnings };
/** Each warning waits until its fault ends, because the test may still create the key or alias that the fault names. */
declare class PendingWarnings {
    #private;
    /** @param {() => Promise<import('./index.js').ActiveFault[]>} listFaults */
    constructor(listFaults: () => Promise<import('./index.js').ActiveFault[]>);
    /**
     * @param {number} number
     * @param {string | undefined} reason The cluster's warning about a new fault.
     */
    set(number: number, reason: string | undefined): void;
    /**
     * Warns about a fault that is about to end, unless it has had an effect.
     * @param {number} number
     * @param {string} [otherwise] The reason to give if the cluster had no warning.
     */
    end(number: number, otherwise?: string): Promise<void>;
    /** Warns before all faults end. */
    endAll(): Promise<void>;
}
