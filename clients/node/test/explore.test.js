/** The fixture under the explorer. */
'use strict';

const assert = require('node:assert/strict');
const fs = require('node:fs');
const path = require('node:path');
const { test } = require('node:test');

const { findProgram } = require('../index.js');
const { isolateEnvironment, temporaryDirectory } = require('./isolation.js');
const { run } = require('./runners.js');

isolateEnvironment();

// Catches a report that the explorer cannot parse.
test("a test's name may contain half of a surrogate pair", async () => {
  const source = `const cluster = require('./node-test.js').useCluster();
    require('node:test')('\\ud800', () => cluster.client(require('@aws-sdk/client-kms').KMS).listKeys({}));`;
  const explored = await run(findProgram(), ['lab', 'explore', '--fault=throttle', '--', process.execPath, '-e', source]);
  assert.equal(explored.status, 0, explored.output);
});

test('the explorer sees the calls of a test, except its set-up calls', async (context) => {
  const file = path.join(temporaryDirectory(context), 'result.json');
  const command = [process.execPath, 'test/frameworks/explored.js'];
  const explore = ['lab', 'explore', '--fault', 'throttle', '--json-file', file, '--'];
  const explored = await run(findProgram(), [...explore, ...command]);
  assert.equal(explored.status, 1, explored.output);
  /** @type {{ findings: { cases: unknown }[] }} */
  const { findings } = JSON.parse(fs.readFileSync(file, 'utf8'));
  const cases = JSON.stringify(findings.map((finding) => finding.cases));
  assert.match(cases, /ListKeys/);
  assert.doesNotMatch(cases, /CreateKey/);
});
