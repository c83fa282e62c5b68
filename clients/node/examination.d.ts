declare const _exports: {
    examinesCaughtError: typeof examinesCaughtError;
};
export = _exports;
import type { FailedCall } from './failed-calls.js';
export type Statement = {
    text: string;
    end: number;
    header: string;
    depth: number;
};
/**
 * Returns whether a failure comes from a statement about an error that the test has caught since its first failed call.
 * @param {unknown} failure
 * @param {FailedCall} call
 */
declare function examinesCaughtError(failure: unknown, call: FailedCall): boolean;
