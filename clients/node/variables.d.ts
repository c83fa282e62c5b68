/** Sets variables in `process`, and in the real process if that is another one. */
export class Override {
    /** @param {Record<string, string | undefined>} settings `undefined` unsets a variable. */
    set(settings: Record<string, string | undefined>): void;
    /** Restores the original values. */
    undo(): void;
    #private;
}
/**
 * The process outside a test framework's sandbox. Jest gives each test file a copy of `process`, but a child process
 * inherits the environment of the original.
 * @type {NodeJS.Process}
 */
export const realProcess: NodeJS.Process;
