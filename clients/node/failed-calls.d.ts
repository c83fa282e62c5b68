declare const _exports: {
    failedCalls: FailedCall[];
    framesOf: typeof framesOf;
    recordFailure: typeof recordFailure;
};
export = _exports;
export type Frame = {
    name: string;
    file: string;
    line: string;
    position: string;
};
export type FailedCall = {
    id: number;
    error: any;
    plaintext: string;
    stacks: Frame[][];
};
/**
 * Returns the frames of the test and the application in an error's stack, innermost first.
 * @param {any} error
 * @returns {Frame[]}
 */
declare function framesOf(error: any): Frame[];
/**
 * Returns the result of a call, and records its failure.
 * @param {any} input
 * @param {Promise<unknown>} response
 */
declare function recordFailure(input: any, response: Promise<unknown>): Promise<unknown>;
