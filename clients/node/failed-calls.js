/** Records the SDK calls that fail under the explorer, with the functions that were waiting for them. */
'use strict';

const path = process.getBuiltinModule('node:path');

/**
 * @typedef {{ name: string, file: string, line: string, position: string }} Frame
 * @typedef {{ id: number, error: any, plaintext: string, stacks: Frame[][] }} FailedCall
 */

/** The errors of the faults under which a test may fail, apart from those without a response. */
const INJECTED = /^(Throttling|ServiceUnavailable|DisabledException|ExpiredToken|KMSInternalException)/;

/** The files of Node.js, the test runners and the SDK. */
const LIBRARY = /^node:|node_modules\/(@?jest[\w-]*|expect|@?vitest|chai|tinypool|@aws-sdk|@smithy)\//;

/** Enough frames to lead from a call back to its test. */
const FRAMES_MIN = 100;

/** @type {FailedCall[]} */
const failedCalls = [];

/**
 * Returns the frames of the test and the application in an error's stack, innermost first.
 * @param {any} error
 * @returns {Frame[]}
 */
function framesOf(error) {
  const frame = /^\s+at (?:async )?(?:(.*?) \()?(?:file:\/\/)?(((.+?):\d+):\d+)\)?$/gm;
  return [...String(error?.stack).matchAll(frame)]
    .map(([, name = '', position, line, file]) => ({ name, file, line, position }))
    .filter(({ file }) => !LIBRARY.test(file) && path.dirname(file) !== __dirname);
}

/**
 * Returns the result of a call, and records its failure.
 * @param {any} input
 * @param {Promise<unknown>} response
 */
async function recordFailure(input, response) {
  Error.stackTraceLimit = Math.max(Error.stackTraceLimit, FRAMES_MIN);
  const callers = new Error();
  try {
    return await response;
  } catch (/** @type {any} */ error) {
    if (error?.$metadata && (!error.$metadata.httpStatusCode || INJECTED.test(error.name))) {
      // Vitest reports only a copy of an error.
      const id = (error.$metadata.keyrumCall ??= failedCalls.length);
      const plaintext = Buffer.from(input?.Plaintext ?? '').toString();
      // The second stack has the positions at which the callers await the response.
      failedCalls.push({ id, error, plaintext, stacks: [framesOf(callers), framesOf(new Error())] });
    }
    throw error;
  }
}

module.exports = { failedCalls, framesOf, recordFailure };
