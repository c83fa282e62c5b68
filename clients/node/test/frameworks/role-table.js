/**
 * The ways to create a client, crossed with the way to select a role that the argument names. Each way needs its own
 * process, because the test must be the first to load the SDK.
 *
 * `asRole` and its flag apply to every client. A selection in the environment applies to default credentials, and that
 * of `environmentOf` also to clients that Keyrum cannot patch. The remaining clients have asked for the root user, with
 * explicit keys.
 */
'use strict';

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { test } = require('node:test');

const { useCluster } = require('../../node-test.js');
const { Override } = require('../../variables.js');
const { callerOf } = require('../caller.js');
const { STACK } = require('../isolation.js');

const credentials = { accessKeyId: 'made-up', secretAccessKey: 'made-up' };
const KEY_VARIABLES = { AWS_ACCESS_KEY_ID: 'made-up', AWS_SECRET_ACCESS_KEY: 'made-up' };

const way = process.argv[2];
const cluster = useCluster({ enforceIam: true, seedFiles: [STACK], flags: way === 'flags' ? ['--role', 'app'] : [] });

const exportRole = async () => Object.assign(process.env, await cluster.environmentOf('app'));

/** The columns: how to select, and the expected callers of the three groups of clients. */
const SELECTIONS = {
  asRole: [() => cluster.asRole('app'), 'app', 'app', 'app'],
  'asRole(null)': [() => cluster.asRole('app').then(() => cluster.asRole(null)), 'root', 'root', 'root'],
  flags: [() => {}, 'app', 'app', 'app'],
  KEYRUM_ROLE: [() => {}, 'app', 'app', 'app'],
  environmentOf: [exportRole, 'app', 'app', 'root'],
  'environmentOf, asRole(null)': [() => exportRole().then(() => cluster.asRole(null)), 'app', 'root', 'root'],
  AWS_PROFILE: [() => (process.env.AWS_PROFILE = 'app'), 'app', 'root', 'root'],
  none: [() => cluster.asRole('app', () => {}), 'root', 'root', 'root'],
};

const sdk = () => require('@aws-sdk/client-kms');

/** Returns a copy of the SDK that is not in `require.cache`, like one in an application's bundle. */
function bundledSdk() {
  const loaded = { ...require.cache };
  const forget = () => Object.keys(require.cache).forEach((file) => delete require.cache[file]);
  forget();
  const copy = sdk();
  forget();
  Object.assign(require.cache, loaded);
  return copy;
}

function childCaller(options, env) {
  return String(execFileSync(process.execPath, [require.resolve('../caller.js'), JSON.stringify(options)], { env }));
}

/** Returns the caller of a client with default credentials, after a fixture has set made-up keys. */
async function callerAfterFixture() {
  const override = new Override();
  override.set({ ...KEY_VARIABLES, AWS_SESSION_TOKEN: 'made-up', AWS_PROFILE: undefined });
  return callerOf(new (sdk().KMS)()).finally(() => override.undo());
}

test(way, async () => {
  const [select, ...expected] = SELECTIONS[way];
  const copied = await cluster.asRole(null, () => ({ ...process.env }));
  await select();

  const withDefaultCredentials = {
    'lazily loaded': () => callerOf(new (sdk().KMS)()),
    bundled: () => callerOf(new (bundledSdk().KMS)()),
    child: () => childCaller({}),
  };
  const atUrl = {
    'lazily loaded with keys in the environment': callerAfterFixture,
    "lazily loaded with keys and the variable's URL": () =>
      callerOf(new (sdk().KMS)({ credentials, endpoint: process.env.AWS_ENDPOINT_URL_KMS })),
    'bundled with keys': () => callerOf(new (bundledSdk().KMS)({ credentials })),
    'child with keys in its code': () => childCaller({ credentials }),
    'child with keys in its environment': () =>
      childCaller({}, { ...process.env, ...KEY_VARIABLES, AWS_SESSION_TOKEN: 'made-up', AWS_PROFILE: undefined }),
  };
  const explicit = {
    'lazily loaded with keys': () => callerOf(new (sdk().KMS)({ credentials })),
    'lazily loaded with keys and endpoint': () => callerOf(new (sdk().KMS)({ credentials, endpoint: cluster.endpoint })),
    'profile with keys': () => callerOf(new (sdk().KMS)({ profile: 'keys' })),
    'cluster.client': () => callerOf(cluster.client(sdk().KMS)),
    'child with a copied environment': () => childCaller({}, { ...copied, ...KEY_VARIABLES }),
    'child with cluster.environment': () => childCaller({ credentials }, cluster.environment),
  };

  const found = {};
  const wanted = {};
  for (const [index, rows] of [withDefaultCredentials, atUrl, explicit].entries()) {
    for (const [row, find] of Object.entries(rows)) [found[row], wanted[row]] = [await find(), expected[index]];
  }
  assert.deepEqual(found, wanted);

  // Only the URL of a selection ends, even if `environmentOf` has the same role.
  if (way === 'none') {
    const clientAt = (env) => new (sdk().KMS)({ credentials, endpoint: env.AWS_ENDPOINT_URL_KMS });
    const lasting = clientAt(await cluster.environmentOf('app'));
    const scoped = await cluster.asRole('app', () => clientAt(process.env));
    assert.deepEqual([await callerOf(lasting), await callerOf(scoped)], ['app', 'root']);
  }
});
