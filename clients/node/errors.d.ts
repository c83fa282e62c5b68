export { KeyrumError };
export { forwardWarnings };
export { warn };
/** Keyrum failed to start, or a Keyrum command failed. */
declare class KeyrumError extends Error {
    name: string;
}
/**
 * Emits a process warning, if there is a message.
 * @param {string | undefined} message
 */
declare function warn(message: string | undefined): void;
/**
 * Emits the warnings in the output of a `keyrum` command.
 * @param {string} output
 */
declare function forwardWarnings(output: string): void;
