/** Keyrum failed to start, or a Keyrum command failed. */
export class KeyrumError extends Error {
}
/**
 * Emits the warnings in the output of a `keyrum` command.
 * @param {string} output
 */
export function forwardWarnings(output: string): void;
/**
 * Emits a process warning, if there is a message.
 * @param {string | undefined} message
 */
export function warn(message: string | undefined): void;
