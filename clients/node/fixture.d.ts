/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').FixtureOptions | undefined} options
 * @param {Record<'beforeAll' | 'beforeEach' | 'afterAll', (hook: () => Promise<void>) => void>} hooks
 * @returns {{ cluster: Cluster, printReport: () => Promise<void> }} Call `printReport` after a failed test.
 */
export function fixture(options: import("./index.js").FixtureOptions | undefined, { beforeAll, beforeEach, afterAll }: Record<"beforeAll" | "beforeEach" | "afterAll", (hook: () => Promise<void>) => void>): {
    cluster: Cluster;
    printReport: () => Promise<void>;
};
import { Cluster } from "./cluster.js";
