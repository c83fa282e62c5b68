/** The tests that run in each framework. The variable FAIL makes the last two fail. */
'use strict';

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');

const { CreateKeyCommand, KMSClient, ListKeysCommand } = require('@aws-sdk/client-kms');

/**
 * @param {import('../../index.js').Cluster} cluster
 * @param {(name: string, body: () => Promise<void>) => void} test
 */
function suite(cluster, test) {
  // An application typically creates its client on import, before the cluster has started.
  const application = new KMSClient({ maxAttempts: 1 });

  for (const name of ['one', 'two']) {
    test(name, async () => {
      assert.equal(process.env.AWS_ENDPOINT_URL_KMS, cluster.endpoint);
      assert.equal((await application.send(new ListKeysCommand({}))).Keys?.length, 0);
      await cluster.client(KMSClient).send(new CreateKeyCommand({}));
      assert.equal((await cluster.calls('ListKeys', 'eu-west-1')).length, 1);
    });
  }

  // Catches a child process that misses the variables under Jest, which copies `process.env`.
  test('a child process has the endpoint', async () => {
    assert.equal(String(execFileSync('printenv', ['AWS_ENDPOINT_URL_KMS'])).trim(), cluster.endpoint);
  });

  test('has an invariant that fails on request', async () => cluster.invariant(async () => !process.env.FAIL));

  test('fails on request', async () => {
    if (!process.env.FAIL) return;
    await cluster.lag();
    await cluster.outage('eu-west-1', async () => {
      await assert.rejects(application.send(new ListKeysCommand({})));
      throw new Error('the requested failure');
    });
  });
}

/**
 * The tests of the `reset` option. The last block must be rejected.
 * @param {typeof import('../../jest.js').useCluster} useCluster
 * @param {Record<'describe' | 'concurrently' | 'beforeAll' | 'test' | 'concurrentTest', Function>} framework
 */
function modes(useCluster, { describe, concurrently, beforeAll, test, concurrentTest }) {
  for (const reset of /** @type {const} */ (['snapshot', 'never', 'initial'])) {
    const [block, define] = reset === 'snapshot' ? [describe, test] : [concurrently, concurrentTest];
    block(reset, () => {
      const cluster = useCluster({ regions: ['eu-west-1'], reset });
      const kms = new KMSClient();
      beforeAll(() => kms.send(new CreateKeyCommand({})));
      for (const name of ['one', 'two']) {
        define(name, async () => {
          const count = (await kms.send(new ListKeysCommand({}))).Keys?.length;
          if (reset !== 'initial') assert.equal(count, 1);
          if (reset === 'snapshot') await cluster.client(KMSClient).send(new CreateKeyCommand({}));
          process.stdout.write(`passed with ${reset}\n`);
        });
      }
    });
  }
}

/**
 * Tests clients that outlive a cluster. They must be created before any fixture is active.
 * @param {typeof import('../../jest.js').useCluster} useCluster
 * @param {Record<'describe' | 'test', Function>} framework
 */
function clients(useCluster, { describe, test }) {
  // Catches a cluster that misses the variables of a test file or a setup file under Jest.
  process.env.KEYRUM_REGIONS = 'ap-south-1';
  // A request that escapes the fixture fails here, instead of reaching AWS.
  const elsewhere = (process.env.AWS_ENDPOINT_URL = 'http://127.0.0.1:1');
  const settings = { region: 'ap-south-1', maxAttempts: 1 };
  const options = [{}, { useFipsEndpoint: true }, { endpoint: elsewhere }];
  const existing = options.map((more) => new KMSClient({ ...settings, ...more }));
  const role = new KMSClient({ ...settings, profile: 'app' });
  const other = new KMSClient({ ...settings, endpoint: 'http://127.0.0.1:2' });
  const listKeys = (/** @type {KMSClient} */ kms) => kms.send(new ListKeysCommand({}));
  const sessions = new Set();

  for (const block of ['first', 'second']) {
    describe(`${block} cluster`, () => {
      const cluster = useCluster();
      for (const name of ['one', 'two']) {
        // Catches a client that keeps an earlier endpoint, a FIPS or dual-stack setting, or an invalid session.
        test(name, async () => {
          assert.deepEqual([...cluster.regions], ['ap-south-1']);
          const all = [role, ...existing, new KMSClient(), cluster.client(KMSClient)];
          for (const kms of all) await listKeys(kms);
          const calls = await cluster.calls();
          assert.equal(calls.length, all.length);
          assert.match(calls[0].accessKey ?? '', /^ASIA/);
          assert.ok(!sessions.has(calls[0].accessKey));
          sessions.add(calls[0].accessKey);
          await assert.rejects(listKeys(other), /ECONNREFUSED 127.0.0.1:2/);
        });
      }
    });
  }
}

module.exports = { clients, modes, suite };
