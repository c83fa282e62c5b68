/**
 * Returns the path of the `keyrum` binary, trying `named`, KEYRUM_BIN, this package's copy and PATH in order.
 * @param {string} [named]
 * @returns {string}
 */
export function findProgram(named?: string): string;
