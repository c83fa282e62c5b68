/** Tests that fail in each way in which a request's error can reach a framework. With CAUSES=pass, all tests pass. */
'use strict';

const assert = require('node:assert/strict');
const { subscribe } = require('node:diagnostics_channel');

const sdk = require('@aws-sdk/client-kms');

/**
 * Makes call 4, Encrypt, fail because of call 3, DisableKey. Call 5 succeeds, so that only its ID can single out call 4.
 * @param {import('../../index.js').Cluster} cluster
 */
async function encryptWithDisabledKey(cluster) {
  const kms = cluster.client(sdk.KMSClient);
  const KeyId = (await kms.send(new sdk.CreateKeyCommand({}))).KeyMetadata?.KeyId;
  const encrypt = () => kms.send(new sdk.EncryptCommand({ KeyId, Plaintext: Buffer.from('card') }));
  await encrypt();
  await kms.send(new sdk.DisableKeyCommand({ KeyId }));
  await encrypt().finally(() => kms.send(new sdk.ListKeysCommand({})));
}

/**
 * @param {import('../../index.js').Cluster} cluster
 * @param {Record<'test' | 'failingTest', Function> & { expect?: Function }} framework
 */
function causes(cluster, { test, failingTest, expect }) {
  const print = (/** @type {string} */ text) => void process.stderr.write(`<${text}>\n`);
  subscribe('http.client.request.start', (/** @type {any} */ { request }) => {
    if (request.path.startsWith('/_keyrum/')) print(`request ${request.path.slice('/_keyrum/'.length)}`);
  });

  const encrypt = () => encryptWithDisabledKey(cluster);
  const caught = () => encrypt().catch((error) => error);
  if (process.env.CAUSES === 'pass') {
    test('passes', () => assert.rejects(encrypt));
    failingTest('passes by failing', encrypt);
    return;
  }

  /** @type {Record<string, () => Promise<unknown>>} */
  const bodies = {
    direct: encrypt,
    wrapped: async () => Promise.reject(new Error('cannot save', { cause: await caught() })),
    grouped: () => Promise.any([Promise.reject(new Error('other')), Promise.any([encrypt()])]),
    unwanted: () => (expect ? expect(encrypt()).resolves.toBeUndefined() : assert.doesNotReject(encrypt)),
    invariant: async () => cluster.invariant(encrypt),
    expected: () => assert.rejects(encrypt).then(() => assert.fail('unrelated')),
    handled: () => encrypt().catch(() => Promise.reject(new Error('unrelated'))),
  };
  for (const [name, body] of Object.entries(bodies)) {
    test(name, () => {
      print(`test ${name}`);
      return body();
    });
  }
}

module.exports = { causes };
