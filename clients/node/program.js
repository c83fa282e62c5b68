/** Locates the `keyrum` binary. */
'use strict';

const fs = require('node:fs');
const path = require('node:path');

const { KeyrumError } = require('./errors.js');

/**
 * Returns the path of the `keyrum` binary, trying `named`, KEYRUM_BIN, this package's copy and PATH in order.
 * @param {string} [named]
 * @returns {string}
 */
function findProgram(named = process.env.KEYRUM_BIN) {
  if (named) {
    if (isProgram(named)) return path.resolve(named);
    throw new KeyrumError(
      `${named} is not an executable file: set the \`program\` option or KEYRUM_BIN to the path of the keyrum binary`,
    );
  }
  const inside = path.join(__dirname, 'bin', 'keyrum');
  const onPath = (process.env.PATH ?? '').split(path.delimiter).map((folder) => path.join(folder, 'keyrum'));
  const found = [inside, ...onPath].find(isProgram);
  if (found) return found;
  throw new KeyrumError(
    'cannot find the keyrum binary, and this package was installed without it. Run `cargo build --release ' +
      '--package keyrum` in the Keyrum repository, then add target/release to PATH or set KEYRUM_BIN to the binary',
  );
}

/** @param {string} file */
function isProgram(file) {
  try {
    fs.accessSync(file, fs.constants.X_OK);
    return fs.statSync(file).isFile();
  } catch {
    return false;
  }
}

module.exports = { findProgram };
