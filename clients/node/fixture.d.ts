/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').Options | undefined} options
 * @param {object} hooks
 * @param {(hook: () => Promise<void>) => void} hooks.beforeEach
 * @param {(hook: () => Promise<void>) => void} hooks.afterAll
 * @returns {{ cluster: Cluster, tellOfFailure: () => void }} `tellOfFailure` prints the end of the cluster's output.
 */
export function fixture(options: import("./index.js").Options | undefined, { beforeEach, afterAll }: {
    beforeEach: (hook: () => Promise<void>) => void;
    afterAll: (hook: () => Promise<void>) => void;
}): {
    cluster: Cluster;
    tellOfFailure: () => void;
};
import { Cluster } from "./index.js";
