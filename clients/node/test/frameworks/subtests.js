/** Checks that a subtest finds its parent's key, and that a test's failed clean-up does not block the next reset. */
'use strict';

const assert = require('node:assert/strict');
const { test } = require('node:test');

const { KMS } = require('@aws-sdk/client-kms');

require('../../node-test.js').useCluster();

test('parent', async (context) => {
  await new KMS().createKey({});
  await context.test('subtest', async () => assert.equal((await new KMS().listKeys({})).Keys.length, 1));
});

test('with a failed clean-up', { todo: true }, (context) => context.after(() => assert.fail('as intended')));

test('next', async () => assert.equal((await new KMS().listKeys({})).Keys.length, 0));
