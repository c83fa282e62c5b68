export { Override };
export { realProcess };
/**
 * The process outside a test framework's sandbox. Jest gives each test file a copy of `process`, but a child process
 * inherits the environment of the original.
 * @type {NodeJS.Process}
 */
declare const realProcess: NodeJS.Process;
/** Sets variables in `process`, and in the real process if that is another one. */
declare class Override {
    #private;
    /** @param {Record<string, string | null | undefined>} settings A missing value unsets a variable. */
    set(settings: Record<string, string | null | undefined>): void;
    /**
     * Returns whether a variable has been set since the last `undo`.
     * @param {string} name
     */
    has(name: string): boolean;
    /**
     * Restores the original values.
     * @param {string[]} [names] The variables to restore (default: all).
     */
    undo(names?: string[]): void;
}
