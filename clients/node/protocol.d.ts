export { OpenTest };
export { fetchReport };
export { unlessDead };
export type Ending = {
    passed: boolean;
    report: string;
    notices: string[];
};
/** A test between its `begin` and its `end`. */
declare class OpenTest {
    #private;
    endpoint: string;
    /**
     * @param {string} endpoint
     * @param {number} number
     */
    constructor(endpoint: string, number: number);
    /**
     * @param {string} endpoint
     * @param {string} name
     * @param {string} from `initial`, `current` or a snapshot.
     */
    static begin(endpoint: string, name: string, from: string): Promise<OpenTest>;
    /** @param {'setup' | 'body' | 'invariants'} phase */
    enter(phase: 'setup' | 'body' | 'invariants'): Promise<void>;
    /**
     * Reports an error, and returns its report.
     * @param {'failure' | 'may_fail' | 'caught' | 'invariant'} kind
     * @param {object} facts
     */
    error(kind: 'failure' | 'may_fail' | 'caught' | 'invariant', facts: object): Promise<string>;
    /**
     * Ends the test. Further calls return the first one's result, which is undefined if the cluster has died.
     * @param {{ outcome?: string, invariants?: number, strict?: boolean, keeps_faults?: boolean }} facts
     */
    end(facts: {
        outcome?: string;
        invariants?: number;
        strict?: boolean;
        keeps_faults?: boolean;
    }): Promise<any>;
}
/**
 * Throws the error of a request, unless the cluster has died. That has already failed each test that needed it.
 * @param {unknown} error
 * @returns {undefined}
 */
declare function unlessDead(error: unknown): undefined;
/**
 * Returns the text of a report, or else the reason why there is none. An error would hide the test's own error.
 * @param {string} endpoint
 * @param {'test/error' | 'diagnosis'} route
 * @param {object} body
 * @returns {Promise<string>}
 */
declare function fetchReport(endpoint: string, route: 'test/error' | 'diagnosis', body: object): Promise<string>;
