/** Hooks on both sides of `useCluster`, which print what their requests have reached. */
'use strict';

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');

const DEAD_ENDPOINT = 'http://127.0.0.1:1';

/** Returns what a client for an endpoint of AWS reaches. It sends nothing to any other host than this machine. */
async function reachedByClient() {
  const { KMS } = require('@aws-sdk/client-kms');
  const kms = new KMS({ region: 'us-east-1', endpoint: 'https://kms.us-east-1.amazonaws.com', maxAttempts: 1 });
  const onlyLocal = (next) => (args) => (args.request.hostname === '127.0.0.1' ? next(args) : Promise.reject(Error('AWS')));
  kms.middlewareStack.add(onlyLocal, { step: 'build' });
  return kms.createKey({}).then(
    () => 'the cluster',
    ({ message }) => (/failed to start/.test(message) ? 'nothing' : message),
  );
}

function reachedByChild() {
  const url = String(execFileSync('sh', ['-c', 'echo "$AWS_ENDPOINT_URL_STS"'])).trim();
  if (!url) return 'AWS';
  return url === DEAD_ENDPOINT ? 'nothing' : 'the cluster';
}

/**
 * @param {typeof import('../../jest.js').useCluster} useCluster
 * @param {Record<string, any>} framework
 */
function hooks(useCluster, { test, forgetModules, hasCleanUps, ...framework }) {
  const probe = async (name) => {
    // node:test starts this hook before the file has called `useCluster`.
    if (name !== 'earlier beforeAll') process.stdout.write(`the child of ${name} reached ${reachedByChild()}\n`);
    process.stdout.write(`${name} reached ${await reachedByClient()}\n`);
  };
  const register = (position) => {
    for (const [kind, add] of Object.entries(framework)) add(() => probe(`${position} ${kind}`));
    if (hasCleanUps) framework.beforeAll(() => () => probe(`${position} clean-up`));
  };

  register('earlier');
  const cluster = useCluster();
  register('later');

  // Vitest requires a fixture to destructure its argument.
  const fileFixture = async ({ task }, use) => use(task).then(() => probe("a file's fixture"));
  const extended = hasCleanUps ? test.extend({ shared: [fileFixture, { scope: 'file', auto: true }] }) : test;

  extended('has the keys of both beforeEach hooks', async () => {
    assert.equal((await cluster.calls('CreateKey')).length, 2);
    forgetModules?.();
    await probe('the test');
  });
}

module.exports = { hooks };
