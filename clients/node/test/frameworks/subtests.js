/** Checks that a subtest finds its parent's key. */
'use strict';

const assert = require('node:assert/strict');
const { test } = require('node:test');

const { KMS } = require('@aws-sdk/client-kms');

require('../../node-test.js').useCluster();

test('parent', async (context) => {
  await new KMS().createKey({});
  await context.test('subtest', async () => assert.equal((await new KMS().listKeys({})).Keys.length, 1));
});
