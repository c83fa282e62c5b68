'use strict';

/** Keyrum failed to start, or a Keyrum command failed. */
class KeyrumError extends Error {
  name = 'KeyrumError';
}

module.exports = { KeyrumError };
