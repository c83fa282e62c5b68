export { Summary };
export type Outcome = 'passed' | 'failed' | 'skipped' | 'inverted';
/**
 * How a test has ended. An `inverted` one is expected to fail, so an error would make it pass.
 * @typedef {'passed' | 'failed' | 'skipped' | 'inverted'} Outcome
 */
declare class Summary {
    #private;
    /**
     * @param {import('./review.js').Review} review
     * @param {boolean} sharesFaults Whether the active faults of a test stay for the next.
     */
    constructor(review: import('./review.js').Review, sharesFaults: boolean);
    /**
     * Begins a test whose cluster has been prepared.
     * @param {unknown} context
     * @param {string} name
     * @param {boolean} isConcurrent
     */
    begin(context: unknown, name: string, isConcurrent: boolean): void;
    /**
     * Collects a test's notices. In strict mode, they fail a test that has passed.
     * @param {unknown} context
     * @param {Outcome} outcome
     */
    end(context: unknown, outcome: Outcome): Promise<void>;
    /** Prints the summary of a cluster that has stopped. In strict mode, fails for a notice that has failed no test. */
    print(): void;
}
