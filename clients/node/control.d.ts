declare const _exports: {
    acceptsUnknownKey: typeof acceptsUnknownKey;
    hasResponse: typeof hasResponse;
    hasStatus: typeof hasStatus;
    request: typeof request;
};
export = _exports;
import { KeyrumError } from './errors.js';
/** The control API rejected a request. */
declare class ControlError extends KeyrumError {
    status: number | undefined;
    /**
     * @param {string} message
     * @param {number | undefined} status The HTTP status code.
     */
    constructor(message: string, status: number | undefined);
}
/**
 * Sends a request to the control API, and returns the parsed response body.
 * @param {string} endpoint
 * @param {string} method
 * @param {string} path The path below `/_keyrum/`.
 * @param {{ body?: object, timeout?: number }} [options] `timeout` is in milliseconds (default: none).
 * @returns {Promise<any>}
 */
declare function request(endpoint: string, method: string, path: string, { body, timeout }?: {
    body?: object;
    timeout?: number;
}): Promise<any>;
/**
 * Returns whether the cluster accepts an unknown access key, which shows that it does not enforce IAM.
 * @param {string} endpoint
 */
declare function acceptsUnknownKey(endpoint: string): Promise<boolean>;
/**
 * Returns whether `error` is a control API response with this HTTP status code.
 * @param {unknown} error
 * @param {number} status
 */
declare function hasStatus(error: unknown, status: number): boolean;
/**
 * Returns whether `error` is a control API response.
 * @param {unknown} error
 */
declare function hasResponse(error: unknown): error is ControlError;
