/** The tests of roles and invariants that run in each framework. */
'use strict';

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');

const { KMS } = require('@aws-sdk/client-kms');

const { callerOf } = require('../caller.js');
const { STACK } = require('../isolation.js');

/**
 * @param {typeof import('../../jest.js').useCluster} useCluster
 * @param {Record<'describe' | 'test' | 'afterEach', Function>} framework
 */
function roles(useCluster, { describe, test, afterEach }) {
  const imported = new KMS({ region: 'us-east-1' });
  const expectCaller = async (name, ...more) => {
    for (const kms of [imported, new KMS(), ...more]) assert.equal(await callerOf(kms), name);
  };
  const inChild = (variable, env) => String(execFileSync('sh', ['-c', `printf %s "$${variable}"`], { env }));
  const withVariables = async (variables, body) => {
    const original = { ...process.env };
    Object.assign(process.env, variables);
    await body();
    for (const name of Object.keys(variables)) delete process.env[name];
    Object.assign(process.env, original);
  };

  describe('a role of a test', () => {
    const cluster = useCluster({ enforceIam: true, seedFiles: [STACK] });

    // Catches a client or a child process that stays root, or loses the role in a reset.
    test('asRole', async () => {
      const endpoint = cluster.endpoint.replace('127.0.0.1', 'localhost');
      const own = [cluster.client(KMS), new KMS({ profile: 'keys' }), new KMS({ endpoint })];
      const copied = { ...process.env };
      await assert.rejects(cluster.asRole('typo'), /typo does not exist/);
      await expectCaller('root', ...own);
      await cluster.asRole('app');
      await cluster.asRole(null, () => expectCaller('root', ...own));
      await cluster.reset();
      await expectCaller('app', ...own);
      assert.equal(inChild('AWS_ACCESS_KEY_ID'), (await cluster.calls())[0].accessKey);
      assert.match(inChild('AWS_ENDPOINT_URL_KMS', { ...copied, AWS_ACCESS_KEY_ID: 'made-up' }), /\/role\/\w+\.app\./);
      assert.equal(inChild('AWS_ACCESS_KEY_ID', copied), inChild('AWS_ACCESS_KEY_ID'));
    });

    // Catches a role that outlives its test, and a client that keeps the keys of an earlier test.
    test('the environment', async () => {
      await expectCaller('root');
      await withVariables(await cluster.environmentOf('app'), async () => {
        await expectCaller('app');
        assert.match(inChild('AWS_ACCESS_KEY_ID'), /^ASIA/);
      });
      await withVariables({ AWS_PROFILE: 'app' }, async () => {
        await expectCaller('app');
        assert.deepEqual([inChild('AWS_ACCESS_KEY_ID'), inChild('AWS_PROFILE')], ['', 'app']);
      });
      await withVariables({ AWS_PROFILE: 'typo' }, async () => assert.match(await callerOf(imported), /is typo/));
      await expectCaller('root');
    });

    // Catches a fixture that keeps the SDK from assuming its role again, so that correct code fails only in its test.
    test('an expired session', async () => {
      const expectRenewal = async (kms) => {
        await callerOf(kms);
        await cluster.answer('ExpiredTokenException', 'ListKeys', { times: 1 });
        assert.equal(await callerOf(kms), 'app');
        const [expired, retried] = (await cluster.calls()).slice(-2);
        assert.notEqual(retried.accessKey, expired.accessKey);
      };
      await expectRenewal(new KMS({ profile: 'app' }));
      await withVariables({ AWS_PROFILE: 'app' }, () => expectRenewal(imported));
    });
  });

  describe('a role in the flags', () => {
    const cluster = useCluster({ flags: ['--seed-file', STACK, '--role', 'app'] });
    const events = [];
    afterEach(() => void events.push('cleanup'));

    // Catches a flag that is ignored.
    test('applies', async () => {
      cluster.invariant(async () => events.push('invariant'));
      await expectCaller('app');
    });

    // Catches an invariant that never runs, or only once a hook has removed the evidence.
    test('still applies', async () => {
      assert.deepEqual(events, ['invariant', 'cleanup']);
      await expectCaller('app');
    });
  });
}

module.exports = { roles };
