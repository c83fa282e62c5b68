export { RunningTests };
export type TestInfo = {
    name: string;
    errors?: () => any[];
    runnerFile?: string;
    isInverted?: boolean;
};
/** The running tests of one cluster. */
declare class RunningTests {
    #private;
    /**
     * @param {() => string | undefined} explorer Returns the explorer's endpoint.
     * @param {(callback: () => Promise<void>) => Promise<void>} setup Runs a callback whose calls get no faults.
     */
    constructor(explorer: () => string | undefined, setup: (callback: () => Promise<void>) => Promise<void>);
    /** Whether several tests may be running. */
    get isConcurrent(): boolean;
    /**
     * Begins a test, and returns the function that ends it. That function fails if an invariant does not hold.
     * @param {TestInfo} info
     * @param {boolean} isConcurrent
     */
    begin({ name, errors, runnerFile }: TestInfo, isConcurrent: boolean): Promise<() => Promise<void>>;
    /** Reports a failed assertion in an `afterEach` hook. A KMS error in a cleanup says nothing about the test. */
    reportLateErrors(): Promise<void>;
    /** @param {() => unknown} condition */
    addInvariant(condition: () => unknown): void;
    /**
     * Runs a callback, and marks its error as acceptable. A synchronous callback needs no `await`.
     * @param {() => any} callback
     */
    mayFail(callback: () => any): any;
}
