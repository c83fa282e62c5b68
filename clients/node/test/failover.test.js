'use strict';

const assert = require('node:assert/strict');
const path = require('node:path');
const { test } = require('node:test');

const { CreateKeyCommand, KMSClient, ReplicateKeyCommand } = require('@aws-sdk/client-kms');

const { Cluster } = require('../index.js');
require('./isolation.js');

const STACK = path.join(__dirname, '../../failover-stack.yaml');

// Catches an option that does not reach the check, and a pass despite a finding, a typo or an unread Region.
test('the failover assertion passes only if every selected use survives', async (t) => {
  const cluster = await Cluster.start({ nodes: 1, flags: ['--seed-file', STACK] });
  t.after(() => cluster.stop());
  const kms = cluster.client(KMSClient);
  const KeyId = (await kms.send(new CreateKeyCommand({ MultiRegion: true }))).KeyMetadata?.KeyId ?? '';
  await kms.send(new ReplicateKeyCommand({ KeyId, ReplicaRegion: 'eu-west-1' }));
  await cluster.settle();

  await assert.rejects(cluster.assertFailover(), { name: 'AssertionError', message: /east cannot Decrypt in eu-west-1/ });
  await cluster.assertFailover({ lose: 'us-east-1', to: 'eu-west-1', keys: [KeyId], standby: { east: 'west' } });
  await cluster.assertFailover({ keys: [KeyId], operations: ['Encrypt'] });
  const accepted = { acceptKeys: ['alias/cache'], acceptPrincipals: ['east', 'west'] };
  await cluster.assertFailover(accepted);
  await assert.rejects(cluster.assertFailover({ principals: ['typo'] }), { name: 'KeyrumError', message: /typo/ });
  await assert.rejects(cluster.assertFailover({ acceptAliases: ['alias/typo'] }), /alias.typo/);
  // @ts-expect-error The option is misspelled.
  await assert.rejects(cluster.assertFailover({ loose: 'us-east-1' }), /no option loose/);
  await cluster.kill('eu-west-1/1');
  await assert.rejects(cluster.assertFailover(accepted), { name: 'AssertionError', message: /eu-west-1/ });
});
