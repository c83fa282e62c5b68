export { Override };
export { isOn };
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
    /** @param {Record<string, string | undefined>} settings `undefined` unsets a variable. */
    set(settings: Record<string, string | undefined>): void;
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
/**
 * Returns the value of an on/off variable.
 * @param {string} variable
 * @param {boolean} byDefault
 */
declare function isOn(variable: string, byDefault: boolean): boolean;
