/** The fixture in each test framework, and under the explorer. */
'use strict';

const assert = require('node:assert/strict');
const { spawnSync } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');
const { test } = require('node:test');

const { findProgram } = require('../index.js');
const { isolateEnvironment, temporaryDirectory } = require('./isolation.js');

const ROOT = path.dirname(__dirname);

const FRAMEWORKS = {
  'node:test': ['--test', 'test/frameworks/node.js'],
  Vitest: ['node_modules/vitest/vitest.mjs', 'run', 'test/frameworks/vitest.mjs'],
  Jest: ['node_modules/jest/bin/jest.js', '--testMatch', '**/frameworks/jest.js'],
};

const CONFIG = `
[default]
use_dualstack_endpoint = true
[profile keys]
aws_access_key_id = mine
aws_secret_access_key = secret
[profile app]
role_arn = arn:aws:iam::000000000000:role/app
source_profile = keys
`;

isolateEnvironment();

/**
 * @param {string} program
 * @param {string[]} args
 * @param {Record<string, string>} [variables]
 */
function run(program, args, variables) {
  const env = { ...process.env, ...variables };
  // With this variable, a nested test runner would send its results to the outer runner.
  delete env.NODE_TEST_CONTEXT;
  const { status, stdout, stderr } = spawnSync(program, args, { cwd: ROOT, env, encoding: 'utf8' });
  return { status, output: stdout + stderr };
}

for (const [name, args] of Object.entries(FRAMEWORKS)) {
  test(`${name} tests get an empty cluster, and a report if they fail`, () => {
    const passed = run(process.execPath, args, { AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: 'true' });
    assert.equal(passed.status, 0, passed.output);
    assert.doesNotMatch(passed.output, /KMS calls|The cluster's output/);
    const failed = run(process.execPath, args, { FAIL: '1' });
    assert.equal(failed.status, 1, failed.output);
    assert.match(failed.output, /the requested failure/);
    assert.match(failed.output, /KMS calls:\n.* eu-west-1 ListKeys: 503.*\(fault \d+\)/);
    assert.match(failed.output, /Active faults:\n.*lag/);
    assert.match(failed.output, /Faults of scopes that have ended:\n.*outage/);
    assert.match(failed.output, /The cluster's output ends with/);
  });

  test(`${name} tests keep their module's clients on the current cluster`, (context) => {
    const AWS_CONFIG_FILE = path.join(temporaryDirectory(context), 'config');
    fs.writeFileSync(AWS_CONFIG_FILE, CONFIG);
    const variables = { CLIENTS: '1', AWS_CONFIG_FILE, AWS_USE_FIPS_ENDPOINT: 'true' };
    const { status, output } = run(process.execPath, args, variables);
    assert.equal(status, 0, output);
  });

  test(`${name} tests can keep the keys of beforeAll, and run concurrently only without resets`, () => {
    const { status, output } = run(process.execPath, args, { MODES: '1' });
    assert.equal(status, 1, output);
    assert.match(output, /concurrent tests cannot share/);
    assert.doesNotMatch(output, /AssertionError|assert\.\w+\(received/);
    assert.equal(output.match(/passed with (snapshot|never)/gm)?.length, 4, output);
  });
}

test('the explorer sees the calls of a test, except its set-up calls', (context) => {
  const file = path.join(temporaryDirectory(context), 'result.json');
  const command = [process.execPath, 'test/frameworks/explored.js'];
  const explored = run(findProgram(), ['lab', 'explore', '--fault', 'throttle', '--json', file, '--', ...command]);
  assert.equal(explored.status, 1, explored.output);
  /** @type {{ findings: { cases: unknown }[] }} */
  const { findings } = JSON.parse(fs.readFileSync(file, 'utf8'));
  const cases = JSON.stringify(findings.map((finding) => finding.cases));
  assert.match(cases, /ListKeys/);
  assert.doesNotMatch(cases, /CreateKey/);
});
