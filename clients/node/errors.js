'use strict';

/** Keyrum failed to start, or a Keyrum command failed. */
class KeyrumError extends Error {
  name = 'KeyrumError';
}

/**
 * Emits a process warning, if there is a message.
 * @param {string | undefined} message
 */
function warn(message) {
  if (message) process.emitWarning(message, 'KeyrumWarning');
}

/**
 * Emits the warnings in the output of a `keyrum` command.
 * @param {string} output
 */
function forwardWarnings(output) {
  for (const [, message] of output.matchAll(/^warning: (.*)/gm)) warn(message);
}

exports.KeyrumError = KeyrumError;
exports.forwardWarnings = forwardWarnings;
exports.warn = warn;
