/**
 * All test controls together, in Regions that start on first use. No test's outcome may depend on the earlier tests.
 *
 * clients/test.sh runs this file with Vitest, in shuffled order and with the keys of controls-seed.yaml.
 */
import { KMS } from '@aws-sdk/client-kms';
import { beforeAll, expect, test } from 'vitest';

import { useCluster } from '../vitest.mjs';
import { isolateEnvironment } from './isolation.js';

isolateEnvironment();

// The application's clients, which are created at import time. Only the first two Regions run when the cluster starts.
const [us, eu, west, south] = ['us-east-1', 'eu-west-1', 'us-west-2', 'ap-south-1'].map(
  (region) => new KMS({ region, maxAttempts: 1 }),
);

// The last test injects a fault only to undo it.
const cluster = useCluster({ reset: 'snapshot', strict: false, flags: ['--seed-file', '../controls-seed.yaml'] });

const create = async (/** @type {KMS} */ kms) =>
  String((await kms.createKey({ MultiRegion: true })).KeyMetadata?.KeyId);
const keys = async (/** @type {KMS} */ kms) => ((await kms.listKeys()).Keys ?? []).map((key) => key.KeyId);
const state = async (/** @type {KMS} */ kms, /** @type {string} */ KeyId) =>
  (await kms.describeKey({ KeyId })).KeyMetadata?.KeyState;
const keyCounts = () => Promise.all([us, eu, west, south].map(async (kms) => (await keys(kms)).length));

let sharedKey = '';

beforeAll(async () => {
  sharedKey = await create(us);
  await us.replicateKey({ KeyId: sharedKey, ReplicaRegion: 'eu-west-1' });
  await cluster.settle();
});

test('a test starts with the shared key, and a reset leaves only the seeded keys', async () => {
  expect([await cluster.faults(), await cluster.calls()]).toEqual([[], []]);
  expect(await keyCounts()).toEqual([2, 2, 0, 0]);
  await cluster.reset();
  expect(await keyCounts()).toEqual([1, 1, 0, 0]);
});

test('an API fault is retried', async () => {
  await cluster.answer('ThrottlingException', 'ListKeys', { region: 'ap-south-1', times: 1 });
  await cluster.client(KMS, { region: 'ap-south-1' }).listKeys();
  const calls = await cluster.calls({ region: 'ap-south-1' });
  expect(calls.map((call) => call.error)).toEqual(['ThrottlingException', null]);
});

test.each([undefined, 'us-west-2'])('a lag in %s hides a new key', async (region) => {
  const lag = await cluster.lag({ region });
  const key = await create(west);
  expect(await keys(west)).toEqual([]);
  await lag.clear();
  expect(await keys(west)).toEqual([key]);
});

test('the seeded alias fails over during an outage', async () => {
  const { CiphertextBlob } = await us.encrypt({ KeyId: 'alias/app', Plaintext: Uint8Array.of(7) });
  // These faults stay active, so the next test depends on the restore.
  await cluster.outage('us-east-1', { mode: '503' });
  await cluster.outage('ap-south-1');
  for (const kms of [us, south]) await expect(keys(kms)).rejects.toMatchObject({ $metadata: { httpStatusCode: 503 } });
  expect((await eu.decrypt({ KeyId: 'alias/app', CiphertextBlob })).Plaintext?.[0]).toBe(7);
});

test('a hold keeps every replica Creating', async () => {
  const hold = await cluster.hold();
  const family = [await create(west), await create(west)];
  const states = () => Promise.all(family.map((key) => state(south, key)));
  for (const KeyId of family) await west.replicateKey({ KeyId, ReplicaRegion: 'ap-south-1' });
  expect(await states()).toEqual(['Creating', 'Creating']);
  await hold.clear();
  await cluster.settle();
  expect(await states()).toEqual(['Enabled', 'Enabled']);
});

test('a hold of one key spares another', async () => {
  const [held, free] = [await create(us), await create(us)];
  await cluster.hold(held, async () => {
    for (const KeyId of [held, free]) await us.replicateKey({ KeyId, ReplicaRegion: 'us-west-2' });
    await cluster.waitFor(async () => (await state(west, free)) === 'Enabled', 60_000);
    expect(await state(west, held)).toBe('Creating');
  });
});

test.each([[[20]], [[8, 8, 4]]])('advances of %j days delete a replica and then its primary', async (days) => {
  for (const kms of [eu, us]) await kms.scheduleKeyDeletion({ KeyId: sharedKey, PendingWindowInDays: 7 });
  await cluster.settle();
  for (const step of days) await cluster.advance(`${step}d`);
  expect([...(await keys(us)), ...(await keys(eu))]).not.toContain(sharedKey);
});

test('a restore undoes writes, faults and time', async () => {
  const KeyId = await create(west);
  await west.scheduleKeyDeletion({ KeyId, PendingWindowInDays: 7 });
  const saved = await cluster.snapshot();
  await create(south);
  await cluster.advance('8d');
  await cluster.outage('us-west-2');
  await cluster.restore(saved);
  expect([await state(west, KeyId), await keys(south)]).toEqual(['PendingDeletion', []]);
});
