declare const _exports: {
    failedAssertion: typeof failedAssertion;
    hasRaised: typeof hasRaised;
    judge: typeof judge;
};
export = _exports;
import type { FailedCall } from './failed-calls.js';
/**
 * @param {any} failure
 * @param {FailedCall[]} calls The failed calls of the test, oldest first.
 * @param {boolean} isAccepted Whether the failure came from `mayFail`, or from examining a caught error.
 * @returns {'violation' | 'safe' | 'later-error' | 'child-failed' | 'error-status' | 'unclear'}
 */
declare function judge(failure: any, calls: FailedCall[], isAccepted: boolean): 'violation' | 'safe' | 'later-error' | 'child-failed' | 'error-status' | 'unclear';
/**
 * Returns whether a failure is a call's error, or came out of a function below the test that had made the call.
 * @param {FailedCall} call
 * @param {any} failure
 */
declare function hasRaised(call: FailedCall, failure: any): boolean;
/**
 * Returns the place and the values of a failure, for the explorer's report.
 * @param {any} failure
 * @returns {{ location: string | null, output: string[] }}
 */
declare function failedAssertion(failure: any): {
    location: string | null;
    output: string[];
};
