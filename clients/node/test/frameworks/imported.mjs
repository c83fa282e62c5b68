/** Children and workers of a module that has taken its functions before the fixture was loaded. */
import assert from 'node:assert/strict';
import * as imported from 'node:child_process';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';

const require = createRequire(import.meta.url);
const taken = [{ ...imported }, { ...require('node:child_process') }];
const { Worker } = require('node:worker_threads');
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

test('workers', async () => {
  const before = { ...process.env };
  const code = "require('node:worker_threads').parentPort.postMessage(process.env.AWS_ENDPOINT_URL)";
  const worker = new Worker(code, { eval: true });
  assert.deepEqual({ ...process.env }, before);
  assert.deepEqual(await once(worker, 'message'), [DEAD]);

  assert.throws(() => new Worker('not a path'));
  await Promise.resolve();
  assert.deepEqual({ ...process.env }, before);
});
