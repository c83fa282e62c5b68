/** Rejects the runtimes that imitate Node.js. The package patches parts of Node.js that they lack. */
'use strict';

const { KeyrumError } = require('./errors.js');

/** The runtimes, by their key in `process.versions`, and the command that runs their tests. */
const UNSUPPORTED = [
  { key: 'bun', name: 'Bun', command: 'bun test' },
  { key: 'deno', name: 'Deno', command: 'deno test -A' },
];

function requireNode() {
  const runtime = UNSUPPORTED.find(({ key }) => process.versions[key]);
  if (!runtime) return;
  throw new KeyrumError(
    `${runtime.name} is not supported: the keyrum package requires Node.js. Remove its import, and start a cluster for ` +
      `your tests with \`keyrum dev -- COMMAND\`, as in \`keyrum dev -- ${runtime.command}\``,
  );
}

module.exports = { requireNode };
