/** Locates the `keyrum` binary. */
'use strict';

const fs = process.getBuiltinModule('node:fs');
const path = process.getBuiltinModule('node:path');

const { KeyrumError } = require('./errors.js');

/** The binary in an archive of `make dist`, and a launcher in the published package. */
const COMMAND = path.join(__dirname, 'bin', 'keyrum');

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
  const onPath = (process.env.PATH ?? '').split(path.delimiter).map((folder) => path.join(folder, 'keyrum'));
  const found = packagedProgram() ?? onPath.find((file) => isProgram(file) && fs.realpathSync(file) !== COMMAND);
  if (found) return found;
  throw new KeyrumError(
    'cannot find the keyrum binary, and this package was installed without it. Run `cargo build --release ' +
      '--package keyrum` in the Keyrum repository, then add target/release to PATH or set KEYRUM_BIN to the binary. ' +
      'If the package came from a registry, reinstall it with its optional dependencies instead',
  );
}

/**
 * Returns the path of the binary that was installed with this package, if any. The published manifest has an optional
 * dependency with the binary of each platform.
 * @returns {string | undefined}
 */
function packagedProgram() {
  if (!isProgram(COMMAND)) return undefined;
  const { optionalDependencies } = JSON.parse(fs.readFileSync(path.join(__dirname, 'package.json'), 'utf8'));
  if (!optionalDependencies) return COMMAND;

  const name = Object.keys(optionalDependencies).find((key) => key.endsWith(`-${process.platform}-${process.arch}`));
  try {
    return name && require.resolve(`${name}/bin/keyrum`);
  } catch {
    return undefined;
  }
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

module.exports = { findProgram, isProgram, packagedProgram };
