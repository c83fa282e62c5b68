/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').FixtureOptions | undefined} options
 * @param {Record<'beforeAll' | 'beforeEach' | 'afterAll', (hook: (context?: any) => Promise<void>) => void>} hooks
 * @param {(context?: any) => 'alone' | 'concurrent' | 'subtest' | 'concurrent-subtest'} [classify] Returns how
 *   a test relates to the running tests. It receives the hook's argument before each test, and no argument before all tests.
 * @param {(context?: any) => import('./running-tests.js').TestInfo} [describe] Receives the same argument.
 * @returns {{ cluster: Cluster, endTest: (context?: any) => Promise<void>, printReport: () => Promise<void> }} Call
 *   `endTest` with that argument after each test, before other hooks clean up. Further calls do nothing. Call
 *   `printReport` after a failed test.
 */
export function fixture(options: import("./index.js").FixtureOptions | undefined, hooks: Record<"beforeAll" | "beforeEach" | "afterAll", (hook: (context?: any) => Promise<void>) => void>, classify?: (context?: any) => "alone" | "concurrent" | "subtest" | "concurrent-subtest", describe?: (context?: any) => import("./running-tests.js").TestInfo): {
    cluster: Cluster;
    endTest: (context?: any) => Promise<void>;
    printReport: () => Promise<void>;
};
import { Cluster } from "./cluster.js";
