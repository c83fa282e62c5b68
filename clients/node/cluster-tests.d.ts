export { ClusterTests };
import { RunningTest } from './running-test.js';
import type { Host, TestInfo } from './running-test.js';
declare class ClusterTests {
    #private;
    hasFixture: boolean;
    /** Whether the active faults of a test stay for the next. */
    keepsFaults: boolean;
    /**
     * @param {Host} host
     * @param {boolean | undefined} strict
     */
    constructor(host: Host, strict: boolean | undefined);
    /** Whether several tests may be running. */
    get isConcurrent(): boolean;
    /** Whether another fixture has a running test on this cluster, so that `begin` cannot reset it. */
    get isNested(): boolean;
    /** @param {string} endpoint The endpoint of the cluster, which has just started. */
    open(endpoint: string): Promise<void>;
    /** Collects the last notices of a cluster that is about to stop. Further calls do nothing. */
    close(): Promise<undefined>;
    /** Fails with the notices that are failures, but have failed no test. */
    conclude(): void;
    /**
     * @param {TestInfo} info
     * @param {string} from `initial`, `current` or a snapshot.
     * @param {boolean} isConcurrent
     */
    begin(info: TestInfo, from: string, isConcurrent: boolean): Promise<RunningTest>;
    /**
     * Ends a test after its clean-up, and fails for its notices if the cluster is strict. Further calls do nothing.
     * @param {RunningTest} test
     * @param {boolean} isSkipped
     */
    end(test: RunningTest, isSkipped: boolean): Promise<void>;
    /** Ends the tests that the framework has left open, because another hook has failed. */
    endAbandoned(): Promise<void>;
    /** @param {() => unknown} condition */
    addInvariant(condition: () => unknown): void;
    /**
     * Runs a callback, and marks its error as acceptable. A synchronous callback needs no `await`.
     * @param {() => any} callback
     */
    mayFail(callback: () => any): any;
}
