/** Keeps the tests independent of the machine's AWS configuration. */
'use strict';

const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');

/** A template with the key `alias/app`, and the role `app` that may only encrypt. */
const STACK = path.join(__dirname, '../../app-stack.yaml');

/** Removes all AWS settings from `process.env`, and disables the shared files and the instance metadata service. */
function isolateEnvironment() {
  for (const name of Object.keys(process.env)) if (name.startsWith('AWS_')) delete process.env[name];
  process.env.AWS_CONFIG_FILE = os.devNull;
  process.env.AWS_SHARED_CREDENTIALS_FILE = os.devNull;
  process.env.AWS_EC2_METADATA_DISABLED = 'true';
}

/**
 * Returns a new directory that is removed after the test.
 * @param {import('node:test').TestContext} context
 */
function temporaryDirectory(context) {
  const directory = fs.mkdtempSync(path.join(os.tmpdir(), 'keyrum-test-'));
  context.after(() => fs.rmSync(directory, { recursive: true }));
  return directory;
}

module.exports = { STACK, isolateEnvironment, temporaryDirectory };
