/** Finds out who a client is. As a program, prints the caller of a client with the options in its argument. */
'use strict';

/**
 * Returns `root`, the name of a role that may not list keys, or the message of any other error.
 * @param {import('@aws-sdk/client-kms').KMS} kms
 * @returns {Promise<string>}
 */
function callerOf(kms) {
  return kms.listKeys({}).then(
    () => 'root',
    ({ message }) => /assumed-role\/(\w+)/.exec(message)?.[1] ?? message,
  );
}

if (require.main === module) {
  const { KMS } = require('@aws-sdk/client-kms');
  callerOf(new KMS(JSON.parse(process.argv[2]))).then((name) => process.stdout.write(name));
}

module.exports = { callerOf };
