/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').FixtureOptions | undefined} options
 * @param {Record<'beforeAll' | 'beforeEach' | 'afterAll', (hook: (context?: any) => Promise<void>) => void>} hooks
 * @param {(context?: any) => 'alone' | 'concurrent' | 'subtest'} [classify] Returns how a test relates to the running
 *   tests. It receives the hook's argument before each test, and no argument before all tests.
 * @returns {{ cluster: Cluster, printReport: () => Promise<void> }} Call `printReport` after a failed test.
 */
export function fixture(options: import("./index.js").FixtureOptions | undefined, { beforeAll, beforeEach, afterAll }: Record<"beforeAll" | "beforeEach" | "afterAll", (hook: (context?: any) => Promise<void>) => void>, classify?: (context?: any) => "alone" | "concurrent" | "subtest"): {
    cluster: Cluster;
    printReport: () => Promise<void>;
};
import { Cluster } from "./cluster.js";
