export { RunningTest };
import type { OpenTest } from './protocol.js';
export type TestInfo = {
    name: string;
    /**
     * Returns the errors of this attempt so far.
     */
    errors: () => any[];
    /**
     * The file that calls the test's function, if its name is not fixed.
     */
    runnerFile?: string;
    /**
     * Whether the test is expected to fail.
     */
    isInverted?: boolean;
};
export type Host = {
    isExplored: () => boolean;
    /**
     * Returns the faults whose scopes the errors have left.
     */
    interruptedBy: (errors: unknown[]) => number[];
    /**
     * Returns the last sections of a report.
     */
    describeProcess: () => string;
};
declare class RunningTest {
    #private;
    open: OpenTest;
    info: TestInfo;
    isConcurrent: boolean;
    /** @type {(() => unknown)[]} */
    invariants: (() => unknown)[];
    /**
     * @param {OpenTest} open
     * @param {TestInfo} info
     * @param {boolean} isConcurrent
     * @param {Host} host
     */
    constructor(open: OpenTest, info: TestInfo, isConcurrent: boolean, host: Host);
    /** Whether the test is past its body. */
    get hasBodyEnded(): boolean;
    /**
     * Notes an error that leaves a `mayFail` block.
     * @param {unknown} error
     */
    accept(error: unknown): void;
    /** Reports the body's errors, and fails if an invariant does not hold. Further calls do nothing. */
    endBody(): Promise<void>;
    /**
     * Reports the errors of the clean-up, prints the report of a failed test, and ends the test.
     * @param {{ isSkipped: boolean, strict: boolean | undefined, keepsFaults: boolean }} facts
     */
    end({ isSkipped, strict, keepsFaults }: {
        isSkipped: boolean;
        strict: boolean | undefined;
        keepsFaults: boolean;
    }): Promise<any>;
}
