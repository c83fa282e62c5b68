declare const _exports: {
    caughtFacts: typeof caughtFacts;
    chainFacts: typeof chainFacts;
    failureFacts: typeof failureFacts;
    keepRejectedError: typeof keepRejectedError;
    membersOf: typeof membersOf;
    rememberFailure: typeof rememberFailure;
    requestErrors: typeof requestErrors;
};
export = _exports;
/**
 * Remembers the error of a request, because Jest's `resolves` keeps only its name and message.
 * @param {any} error
 */
declare function rememberFailure(error: any): void;
/**
 * Returns the errors of AWS requests among some errors, their causes and the members of their groups, outermost first.
 * @param {unknown[]} errors
 */
declare function requestErrors(errors: unknown[]): any[];
/**
 * Returns the facts that link errors to AWS requests.
 * @param {unknown[]} errors
 * @returns {{ request_ids: string[], unanswered: boolean }}
 */
declare function chainFacts(errors: unknown[]): {
    request_ids: string[];
    unanswered: boolean;
};
/**
 * Gives an assertion about a rejection that rejection as its cause, which Jest's error and Vitest's copy would lose.
 * @param {any} assertion
 * @param {unknown} previous The error with which the promise before the assertion's was rejected.
 */
declare function keepRejectedError(assertion: any, previous: unknown): void;
/**
 * Returns the facts about an error that fails a test.
 * @param {any} error
 */
declare function failureFacts(error: any): {
    request_ids: string[];
    unanswered: boolean;
    compared: (string | number)[];
    message: string;
    location: string | undefined;
};
/**
 * Returns the facts about an error that has reached a test's own code.
 * @param {any} error
 */
declare function caughtFacts(error: any): {
    request_ids: string[];
    unanswered: boolean;
    code: string | undefined;
    message: string;
};
/**
 * Returns the members of an `AggregateError`, or else the error itself.
 * @param {any} error
 * @returns {unknown[]}
 */
declare function membersOf(error: any): unknown[];
