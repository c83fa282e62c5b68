/** Children of a module that has taken its functions before the fixture was loaded. */
import assert from 'node:assert/strict';
import * as imported from 'node:child_process';
import { createRequire } from 'node:module';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';

const require = createRequire(import.meta.url);
const taken = [{ ...imported }, { ...require('node:child_process') }];
require('../../node-test.js');

const DEAD = 'http://127.0.0.1:1';

test('children', async () => {
  for (const { exec, execFileSync, execSync, spawn, spawnSync } of taken) {
    const command = 'printf %s "$AWS_ENDPOINT_URL"';
    assert.equal(await text(exec(command).stdout.setEncoding('utf8')), DEAD);
    assert.equal(await text(spawn('/bin/sh', ['-c', command], { env: {} }).stdout), DEAD);
    assert.equal(String(execSync(command)), DEAD);
    assert.equal(String(execFileSync('sh', ['-c', command])), DEAD);
    assert.equal(String(spawnSync('/bin/sh', ['-c', command], { env: {} }).stdout), DEAD);
  }
});
