/** A test file for `keyrum lab explore`. Its client never retries, so throttling fails the test. */
'use strict';

const assert = require('node:assert/strict');
const { test } = require('node:test');

const { CreateKeyCommand, KMSClient, ListKeysCommand } = require('@aws-sdk/client-kms');

const { useCluster } = require('../../node-test.js');

const cluster = useCluster();

test('lists a key', async () => {
  assert.equal(cluster.output(), '');
  const kms = cluster.client(KMSClient, { maxAttempts: 1 });
  await cluster.setup(async () => {
    await cluster.setup(() => cluster.advance('1s'));
    await kms.send(new CreateKeyCommand({}));
  });
  assert.equal((await kms.send(new ListKeysCommand({}))).Keys?.length, 1);
});
