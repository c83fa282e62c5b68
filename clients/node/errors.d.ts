/** Keyrum failed to start, or a Keyrum command failed. */
export class KeyrumError extends Error {
}
