'use strict';

const assert = require('node:assert/strict');
const { test } = require('node:test');

const { CreateKeyCommand, DescribeKeyCommand, KMSClient } = require('@aws-sdk/client-kms');

const { Cluster } = require('../index.js');
require('./isolation.js');

const TOPIC = 'arn:aws:sns:us-east-1:000000000000:alarms';

/** @param {...object} statements */
const policy = (...statements) =>
  JSON.stringify({ Version: '2012-10-17', Statement: statements.map((each) => ({ Effect: 'Allow', ...each })) });

test('a client calls as a role, through a service or as a service', async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.stop());
  const trust = policy({ Principal: { Service: 'lambda.amazonaws.com' }, Action: 'sts:AssumeRole' });
  const form = { Action: 'CreateRole', Version: '2010-05-08', RoleName: 'app', AssumeRolePolicyDocument: trust };
  assert.ok((await fetch(cluster.endpoint, { method: 'POST', body: new URLSearchParams(form) })).ok);
  const anything = { Action: 'kms:*', Resource: '*' };
  const throughS3 = { StringEquals: { 'kms:ViaService': 's3.us-east-1.amazonaws.com' } };
  const Policy = policy(
    { ...anything, Principal: { AWS: '000000000000' } },
    { ...anything, Principal: { AWS: 'arn:aws:iam::000000000000:role/app' }, Condition: throughS3 },
    { ...anything, Principal: { Service: 'sns.amazonaws.com' }, Condition: { ArnEquals: { 'aws:SourceArn': TOPIC } } },
  );
  const { KeyMetadata } = await cluster.client(KMSClient).send(new CreateKeyCommand({ Policy }));
  const describe = (/** @type {import('../index.js').Workload} */ workload) =>
    cluster.client(KMSClient, workload).send(new DescribeKeyCommand({ KeyId: KeyMetadata?.Arn }));

  await describe({ role: 'app', viaService: 's3' });
  await describe({ servicePrincipal: 'sns.amazonaws.com', sourceArn: TOPIC });
  await assert.rejects(describe({ role: 'app' }), { name: 'AccessDeniedException' });
  await assert.rejects(describe({ servicePrincipal: 'sns.amazonaws.com' }), { name: 'AccessDeniedException' });
  assert.match((await cluster.environmentOf('app')).AWS_ACCESS_KEY_ID, /^ASIA/);
  await assert.rejects(cluster.createSession('typo'), /The role typo does not exist/);
});
