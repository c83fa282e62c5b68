export { Review };
export { printNotices };
declare class Review {
    #private;
    isStrict: boolean;
    /** Whether a fixture takes the notices, which therefore outlast a stop of the cluster. */
    hasFixture: boolean;
    /** @param {boolean} isStrict Whether a notice is a failure. */
    constructor(isStrict: boolean);
    /**
     * Begins to collect the notices of a cluster. The explorer's cluster is never reviewed.
     * @param {string} endpoint
     */
    open(endpoint: string): void;
    /** Collects the last notices of a cluster that is about to stop. */
    close(): Promise<void>;
    /** @param {boolean} [endedOnly] Leaves the active faults to a later review. */
    collect(endedOnly?: boolean): Promise<void>;
    /** @param {{ notices?: string[] }} response The response to a reset or a restore. */
    add({ notices }: {
        notices?: string[];
    }): void;
    /** Returns the notices that have been collected since the last call. */
    take(): string[];
    /**
     * Prints notices, or fails with them if the review is strict.
     * @param {string[]} notices
     */
    conclude(notices: string[]): void;
}
/** @param {string[]} notices */
declare function printNotices(notices: string[]): void;
