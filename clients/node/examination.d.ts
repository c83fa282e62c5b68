/**
 * A statement, or the header of a block, with the offset at which it ends. `header` is that of its enclosing block, if
 * no condition in that block precedes it. `depth` counts the blocks around it.
 */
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
export function examinesCaughtError(failure: unknown, call: FailedCall): boolean;
import type { FailedCall } from './failed-calls.js';
