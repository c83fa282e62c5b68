'use strict';

const assert = require('node:assert/strict');
const path = require('node:path');
const { test } = require('node:test');

const { findProgram } = require('../index.js');
require('./isolation.js');
const { ROOT, run } = require('./runners.js');

const PROJECT = path.join(ROOT, '../project');
const VITEST = [path.join(ROOT, 'node_modules/vitest/vitest.mjs'), 'run', '--root', ROOT, 'frameworks/project.mjs'];

// Catches a fixture that does not load a project's keys, roles and guardrails, or ignores a variable that overrides them.
test('Vitest and the failover check give a project the same verdict', async () => {
  /** @type {[string, string[]][]} */
  const tools = [
    [process.execPath, VITEST],
    [findProgram(), ['failover', 'check', '--lose=us-east-1']],
  ];
  for (const [program, args] of tools) {
    const denied = await run(program, args, {}, PROJECT);
    assert.equal(denied.status, 1, denied.output);
    assert.match(denied.output, /service control policy/);
    assert.match(denied.output, /keyrum\.toml/);

    const allowed = await run(program, args, { KEYRUM_SEED_FILE: 'keys.tfstate' }, PROJECT);
    assert.equal(allowed.status, 0, allowed.output);
  }
});
