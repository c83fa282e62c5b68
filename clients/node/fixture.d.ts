declare const _exports: {
    fixture: typeof fixture;
    forgetFile: typeof forgetFile;
    guardFile: (hasEnded?: () => boolean) => void;
};
export = _exports;
import { Cluster, fixtureInternals } from './cluster.js';
import type { TestInfo } from './running-test.js';
export type Hook = (context?: any) => Promise<void>;
export type Hooks = Record<'beforeAll' | 'beforeEach' | 'afterAll', (hook: Hook, timeout: number) => void> & {
    first?: (kind: 'beforeAll' | 'beforeEach', hook: Hook, timeout: number) => void;
} & {
    postpone?: (step: () => Promise<void>) => boolean;
};
export type Fixture = {
    cluster: Cluster;
    /**
     * The timeout for a hook that waits for the cluster, in milliseconds.
     */
    timeout: number;
    /**
     * Call it before other hooks clean up. It fails if an invariant does not hold.
     */
    endBody: Hook;
    /**
     * Call it after other hooks have cleaned up.
     * It prints the report of a failed test, and fails in strict mode if the test has a notice.
     */
    endTest: (context?: any, isSkipped?: boolean) => Promise<void>;
};
/**
 * Uses a test framework's hooks to start one cluster per test file and reset it before each test.
 * @param {import('./index.js').FixtureOptions | undefined} options
 * @param {Hooks} hooks
 * @param {(context?: any) => 'alone' | 'concurrent' | 'subtest' | 'concurrent-subtest'} [classify] Returns how
 *   a test relates to the running tests. It receives the hook's argument before each test, and no argument before all tests.
 * @param {(context?: any) => TestInfo} [describe] Receives the same argument.
 * @returns {Fixture}
 */
declare function fixture(options: import('./index.js').FixtureOptions | undefined, hooks: Hooks, classify?: (context?: any) => 'alone' | 'concurrent' | 'subtest' | 'concurrent-subtest', describe?: (context?: any) => TestInfo): Fixture;
/** Forgets the previous test file, if the next one shares this module. */
declare function forgetFile(): void;
