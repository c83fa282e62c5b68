/** Prints how many of its parent's keys a subtest finds. The argument holds the fixture's options. */
'use strict';

const { test } = require('node:test');

const { KMS } = require('@aws-sdk/client-kms');

require('../../node-test.js').useCluster(JSON.parse(process.argv[2]));

test('parent', async (context) => {
  await new KMS().createKey({});
  await context.test('subtest', async () => console.log(`keys: ${(await new KMS().listKeys({})).Keys.length}`));
});
