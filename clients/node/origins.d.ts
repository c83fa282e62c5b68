export { Variables };
export { leadingArguments };
import type { Statement } from './examination.js';
/** The variables of a test. Whatever is not known to be an error or a constant is data. */
declare class Variables {
    #private;
    /** @param {Statement[]} statements All statements of the file. */
    constructor(statements: Statement[]);
    /**
     * Applies the effect that a statement has on the variables.
     * @param {number} index
     */
    follow(index: number): void;
    /**
     * Returns whether code uses a caught error, and no other data.
     * @param {string} code
     */
    isFromError(code: string): boolean;
    /**
     * Returns whether code may use anything but a caught error and constants.
     * @param {string} code
     */
    hasData(code: string): boolean;
}
/**
 * Returns the first arguments in the text that follows a call's opening parenthesis.
 * @param {string} text
 * @param {number} count
 */
declare function leadingArguments(text: string, count: number): string;
