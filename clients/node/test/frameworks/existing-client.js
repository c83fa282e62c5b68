/** Checks who an existing client is once `environmentOf` is in `process.env`. */
'use strict';

const assert = require('node:assert/strict');
const { test } = require('node:test');

const { KMS } = require('@aws-sdk/client-kms');

const { useCluster } = require('../../node-test.js');
const { callerOf } = require('../caller.js');
const { STACK } = require('../isolation.js');

const cluster = useCluster({ seedFiles: [STACK] });

test('an existing client', async () => {
  const existing = new KMS();
  assert.equal(await cluster.asRole('app', () => callerOf(existing)), 'app');
  assert.equal(await callerOf(existing), 'root');

  Object.assign(process.env, await cluster.environmentOf('app'));
  assert.equal(await callerOf(new KMS()), 'app');
  assert.equal(await callerOf(existing), 'app');
});
