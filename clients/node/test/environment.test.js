/** The fixture's changes to `process.env`, and its handling of flags. */
'use strict';

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const path = require('node:path');
const { test } = require('node:test');

const { CreateKeyCommand, KMSClient, ListKeysCommand } = require('@aws-sdk/client-kms');

const { endpointVariables, restoreEnvironment, setEnvironment } = require('../environment.js');
const { fixture } = require('../fixture.js');
const { ENDPOINT_VARIABLES } = require('../services.js');
const { STACK, isolateEnvironment, temporaryDirectory } = require('./isolation.js');

isolateEnvironment();

/**
 * Returns a fixture whose hooks the test calls itself.
 * @param {import('../index.js').FixtureOptions} [options]
 */
function manualFixture(options) {
  /** @type {Record<string, () => Promise<void>>} */
  const hooks = {};
  const { cluster } = fixture(
    { regions: ['eu-west-1'], ...options },
    {
      beforeAll: (hook) => (hooks.beforeAll = hook),
      beforeEach: (hook) => (hooks.beforeEach = hook),
      afterAll: (hook) => (hooks.afterAll = hook),
    },
  );
  return { cluster, beforeAll: hooks.beforeAll, beforeEach: hooks.beforeEach, afterAll: hooks.afterAll };
}

test('overlapping fixtures restore the environment, and have their own audit directories', async (context) => {
  const directory = temporaryDirectory(context);
  process.env.AWS_ENDPOINT_URL_STS = 'http://127.0.0.1:1';
  process.env.AWS_SESSION_TOKEN = 'stale';
  process.env.AWS_USE_FIPS_ENDPOINT = 'true';
  context.after(() => delete process.env.AWS_USE_FIPS_ENDPOINT);
  const original = { ...process.env };
  const fixtures = [['--audit', directory], [`--audit=${directory}`]].map((flags) => manualFixture({ flags }));
  for (const { cluster, beforeAll } of fixtures) {
    await beforeAll();
    assert.equal(process.env.AWS_ENDPOINT_URL_KMS, cluster.endpoint);
    assert.equal(process.env.AWS_ENDPOINT_URL_STS, cluster.endpoint);
    assert.equal(process.env.AWS_ENDPOINT_URL_IAM, cluster.endpoint);
    assert.equal(process.env.AWS_SESSION_TOKEN, undefined);
    // Catches a setting with which the SDK of a child process rejects the endpoint.
    assert.equal(process.env.AWS_USE_FIPS_ENDPOINT, 'false');
    await new KMSClient().send(new CreateKeyCommand({}));
  }
  await fixtures[0].afterAll();
  assert.equal(process.env.AWS_ENDPOINT_URL_KMS, fixtures[1].cluster.endpoint);
  await fixtures[1].afterAll();
  assert.deepEqual({ ...process.env }, original);

  assert.equal(fs.readdirSync(directory).length, 2);
  for (const { cluster } of fixtures) {
    assert.match(fs.readFileSync(`${cluster.auditDirectory}/eu-west-1-1.jsonl`, 'utf8'), /CreateKey/);
  }
});

// Catches a client that calls AWS although a fixture is active, and a redirection that outlives the fixture.
test('a client for an endpoint of AWS is redirected only while a fixture is active', async () => {
  const { cluster, beforeAll, afterAll } = manualFixture();
  const requestHandler = { handle: (/** @type {any} */ { hostname }) => Promise.reject(new Error(hostname)) };
  const settings = { region: 'eu-west-1', credentials: { accessKeyId: 'a', secretAccessKey: 'b' }, requestHandler };
  const endpoints = [undefined, 'https://kms.eu-west-1.amazonaws.com'];
  const clients = endpoints.map((endpoint) => new KMSClient({ ...settings, endpoint }));
  const expectHost = (/** @type {string} */ message) =>
    Promise.all(clients.map((kms) => assert.rejects(kms.send(new ListKeysCommand({})), { message })));
  await expectHost('kms.eu-west-1.amazonaws.com');
  await beforeAll();
  await expectHost(new URL(cluster.endpoint).hostname);
  await afterAll();
  await expectHost('kms.eu-west-1.amazonaws.com');
});

// Catches an S3 client that calls AWS or a stopped cluster, a replaced endpoint of the user's, and an `allServices` that
// does not reach the cluster.
test('a fixture with --forward serves all services, and can take them down', async (context) => {
  const upstream = http.createServer((_, response) => response.end()).listen(0, '127.0.0.1');
  context.after(() => upstream.close());
  await once(upstream, 'listening');
  const url = `http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (upstream.address()).port}`;

  const outer = manualFixture();
  const { cluster, beforeAll, afterAll } = manualFixture({ flags: ['--forward', url], strict: false });
  await outer.beforeAll();
  context.after(outer.afterAll);
  await beforeAll();
  assert.equal(cluster.environment.AWS_ENDPOINT_URL, cluster.endpoint);

  const authorization = 'AWS4-HMAC-SHA256 Credential=a/20260101/eu-west-1/s3/aws4_request, SignedHeaders=host, Signature=0';
  const status = async () => (await fetch(`${process.env.AWS_ENDPOINT_URL}/cards`, { headers: { authorization } })).status;
  assert.equal(await cluster.outage('eu-west-1', { allServices: false }, status), 200);
  assert.equal(await cluster.outage('eu-west-1', status), 503);
  assert.match(await cluster.report(), /^ {2}s3 GET in eu-west-1 failed with ServiceUnavailable/m);
  assert.equal((await cluster.report()).match(/s3 GET in eu-west-1 failed/g)?.length, 1);

  process.env.AWS_ENDPOINT_URL = url;
  assert.equal(cluster.environment.AWS_ENDPOINT_URL, undefined);
  process.env.AWS_ENDPOINT_URL = cluster.endpoint;
  await afterAll();
  assert.equal(process.env.AWS_ENDPOINT_URL, undefined);
});

// Catches a service that Keyrum serves, but whose clients the fixture does not redirect.
test('the package knows the services of the binary', async (context) => {
  const { cluster, beforeAll, afterAll } = manualFixture();
  await beforeAll();
  context.after(afterAll);
  const names = Object.keys(JSON.parse(await cluster.command('env', '--json')));
  assert.deepEqual(new Set(names.filter((name) => name.startsWith('AWS_ENDPOINT_URL'))), new Set(ENDPOINT_VARIABLES));
});

test('IAM keeps the endpoint of another emulator', (context) => {
  const original = process.env;
  context.after(() => (process.env = original));
  const other = 'http://127.0.0.1:5000';
  process.env = { ...original, AWS_ENDPOINT_URL_KMS: other, AWS_ENDPOINT_URL_IAM: other };
  assert.equal(endpointVariables('http://127.0.0.1:4599').AWS_ENDPOINT_URL_IAM, undefined);
});

// Catches IAM requests that go to the cluster of `keyrum env`, a proxy that gets the cluster's requests, and a child or an
// init script that misses its cluster.
test('an outer cluster and a proxy get no requests, even from a child with its own environment', async (context) => {
  const original = process.env;
  context.after(() => (process.env = original));
  const names = ['KEYRUM_ENDPOINT', 'AWS_ENDPOINT_URL', 'AWS_ENDPOINT_URL_KMS', 'AWS_ENDPOINT_URL_IAM'];
  const outer = Object.fromEntries(names.map((name) => [name, 'http://127.0.0.1:2']));
  const copied = { ...original, ...outer, HTTP_PROXY: 'http://127.0.0.1:3', NO_PROXY: 'intranet', no_proxy: '' };
  process.env = { ...copied };

  const directory = temporaryDirectory(context);
  const script = `#!/bin/sh\necho "\${AWS_ENDPOINT_URL_IAM:-$AWS_ENDPOINT_URL}" > "$0.out"\n`;
  fs.writeFileSync(path.join(directory, 'check.sh'), script, { mode: 0o755 });
  const { cluster, beforeAll, afterAll } = manualFixture({ flags: ['--init', directory] });
  await beforeAll();

  const printenv = (/** @type {NodeJS.ProcessEnv} */ env, /** @type {string} */ name) =>
    String(execFileSync('printenv', [name], { env })).trim();
  assert.equal(process.env.AWS_ENDPOINT_URL_IAM, cluster.endpoint);
  assert.equal(fs.readFileSync(path.join(directory, 'check.sh.out'), 'utf8').trim(), cluster.endpoint);
  assert.equal(cluster.environment.no_proxy, 'intranet,127.0.0.1');
  assert.equal(printenv(copied, 'NO_PROXY'), 'intranet,127.0.0.1');
  for (const env of [copied, {}]) assert.equal(printenv(env, 'AWS_ENDPOINT_URL_IAM'), cluster.endpoint);
  assert.equal(printenv({ AWS_ENDPOINT_URL_KMS: 'http://127.0.0.1:4' }, 'AWS_ENDPOINT_URL_KMS'), 'http://127.0.0.1:4');

  await afterAll();
  assert.deepEqual(process.env, copied);
});

test("a child keeps the access keys that its profile's role needs", async (context) => {
  const original = process.env;
  context.after(() => (process.env = original));
  const AWS_CONFIG_FILE = path.join(temporaryDirectory(context), 'config');
  const role = 'role_arn = arn:aws:iam::000000000000:role/app';
  fs.writeFileSync(AWS_CONFIG_FILE, `[profile app]\n${role}\ncredential_source = Environment\n`);
  process.env = { ...original, AWS_CONFIG_FILE, AWS_PROFILE: 'app', AWS_ACCESS_KEY_ID: 'test', AWS_SECRET_ACCESS_KEY: 'test' };

  const { beforeAll, afterAll } = manualFixture({ seedFiles: [STACK] });
  await beforeAll();
  const caller = execFileSync(process.execPath, [require.resolve('./caller.js'), '{}'], { stdio: 'pipe' });
  await afterAll();
  assert.equal(String(caller), 'app');
});

test('a fixture can leave the environment unchanged, and its first test sees the keys in --data', async (context) => {
  const original = { ...process.env };
  // Catches a `--data=DIR` that is not recognized as `--data DIR` is.
  const flags = [`--data=${temporaryDirectory(context)}`];
  const { cluster, beforeAll, beforeEach, afterAll } = manualFixture({ environment: false, flags });
  const keyCount = async () => (await cluster.client(KMSClient).send(new ListKeysCommand({}))).Keys?.length;
  // The Node.js test runner starts all top-level `before` hooks at once.
  const createKey = () => cluster.client(KMSClient).send(new CreateKeyCommand({}));
  await Promise.all([beforeAll(), cluster.start().then(createKey)]);
  await beforeEach();
  assert.deepEqual({ ...process.env }, original);
  assert.equal(await keyCount(), 1);
  await beforeEach();
  assert.equal(await keyCount(), 0);
  await afterAll();
});

// Catches a start that the framework's default timeout cuts short.
test('the hooks of a fixture outlast its start limit', () => {
  /** @type {number[]} */
  const timeouts = [];
  const add = (/** @type {unknown} */ _, /** @type {number} */ timeout) => void timeouts.push(timeout);
  fixture({ startLimit: 300_000 }, { beforeAll: add, beforeEach: add, afterAll: add });
  assert.deepEqual(timeouts.map((timeout) => timeout > 300_000), [true, true, true]);
});

// Catches a profile's Region or keys that the fixture overrides, and an answer that outlives an edit of the profile.
test('a Region and credentials are supplied only if none are configured', (context) => {
  const original = process.env;
  context.after(() => (process.env = original));
  const cluster = /** @type {any} */ ({ endpoint: 'http://127.0.0.1:4', regions: ['eu-west-1'] });
  const HOME = temporaryDirectory(context);
  fs.mkdirSync(path.join(HOME, '.aws'));
  const supplied = (/** @type {Record<string, string>} */ env, config = '', credentials = '') => {
    fs.writeFileSync(path.join(HOME, '.aws', 'config'), config);
    fs.writeFileSync(path.join(HOME, '.aws', 'credentials'), credentials);
    process.env = { KEYRUM_BIN: original.KEYRUM_BIN, PATH: original.PATH, HOME, ...env };
    setEnvironment(cluster, false);
    const changed = (/** @type {string} */ name) => (process.env[name] === env[name] ? undefined : process.env[name]);
    const values = [changed('AWS_REGION'), changed('AWS_ACCESS_KEY_ID')];
    restoreEnvironment(cluster);
    return values;
  };
  const both = ['eu-west-1', 'test'];
  const neither = [undefined, undefined];
  assert.deepEqual(supplied({}), both);
  assert.deepEqual(supplied({}, '[default] # a\r\nregion=us-west-2\r\n', '[default]\naws_access_key_id = a'), neither);
  assert.deepEqual(supplied({ AWS_PROFILE: 'keyless' }, '[profile keyless]\noutput = json'), ['eu-west-1', undefined]);
});
