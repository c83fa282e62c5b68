/** Tests that pass, of which three have a notice. */
'use strict';

const assert = require('node:assert/strict');

const { KMS } = require('@aws-sdk/client-kms');

const { STACK } = require('../isolation.js');

/**
 * @param {typeof import('../../jest.js').useCluster} useCluster
 * @param {(name: string, body: () => Promise<unknown>) => void} test
 */
function notices(useCluster, test) {
  const cluster = useCluster({ seedFiles: [STACK] });

  test('idle', async () => void (await cluster.answer('ThrottlingException')));

  test('effective', () => cluster.outage('us-east-1', () => assert.rejects(new KMS({ maxAttempts: 1 }).listKeys({}))));

  test('reset', () => cluster.outage('eu-west-1', () => cluster.reset()));

  test('misaddressed', async () => {
    const kms = new KMS({ region: 'eu-west-1', endpoint: 'https://kms.us-east-1.amazonaws.com' });
    const onlyLocal = (next) => (args) => (args.request.hostname === '127.0.0.1' ? next(args) : Promise.reject(Error('AWS')));
    kms.middlewareStack.add(onlyLocal, { step: 'build' });
    // A session's signature is verified.
    await cluster.asRole('app', () => assert.rejects(kms.listKeys({}), { name: 'AccessDeniedException' }));
  });
}

module.exports = { notices };
