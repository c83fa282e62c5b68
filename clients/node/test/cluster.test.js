'use strict';

const assert = require('node:assert/strict');
const { execFileSync, spawn } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const path = require('node:path');
const { test } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');

const {
  CreateKeyCommand,
  DecryptCommand,
  DescribeKeyCommand,
  EncryptCommand,
  KMSClient,
  ListKeysCommand,
  ReplicateKeyCommand,
  ScheduleKeyDeletionCommand,
} = require('@aws-sdk/client-kms');

const { Cluster, KeyrumError, findProgram } = require('../index.js');
const { requireNode } = require('../runtime.js');
const { temporaryDirectory } = require('./isolation.js');
const { run } = require('./runners.js');

/** @param {number} pid */
function isThere(pid) {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

/**
 * @param {KMSClient} kms
 * @param {boolean} [MultiRegion]
 */
async function makeKey(kms, MultiRegion = false) {
  const made = await kms.send(new CreateKeyCommand({ MultiRegion }));
  return /** @type {string} */ (made.KeyMetadata?.KeyId);
}

test('a cluster starts, is used and ends within a second', async () => {
  let took = Infinity;
  // A busy machine takes longer now and then, and a slow start takes longer always.
  for (let tries = 0; took >= 1000 && tries < 20; tries += 1) {
    const began = Date.now();
    const cluster = await Cluster.start();
    const kms = cluster.client(KMSClient);
    const KeyId = await makeKey(kms);
    const sealed = await kms.send(new EncryptCommand({ KeyId, Plaintext: Buffer.from('hello') }));
    const opened = await kms.send(new DecryptCommand({ CiphertextBlob: sealed.CiphertextBlob }));
    assert.equal(Buffer.from(opened.Plaintext ?? []).toString(), 'hello');
    const { pid } = cluster.facts.regions['us-east-1'].nodes[0];
    await cluster.stop();
    took = Date.now() - began;
    assert.ok(!isThere(pid));
  }
  assert.ok(took < 1000, `${took} ms`);
});

test('a Region goes on without its leader', async () => {
  const cluster = await Cluster.start({ regions: ['us-east-1', 'eu-west-1'], nodes: 3, strict: false });
  const kms = cluster.client(KMSClient, { region: 'us-east-1' });
  const KeyId = await makeKey(kms, true);
  await cluster.kill('us-east-1/leader');
  await cluster.waitFor(() => kms.send(new DescribeKeyCommand({ KeyId })));
  await cluster.heal();

  await cluster.pause('us-east-1/1');
  await cluster.resume('us-east-1/1');
  await cluster.restart('us-east-1/1');
  await cluster.cut('us-east-1', 'eu-west-1');
  assert.match(await cluster.command('fault', 'status'), /cut from eu-west-1/);
  await cluster.heal();
  await kms.send(new ReplicateKeyCommand({ KeyId, ReplicaRegion: 'eu-west-1' }));
  const there = cluster.client(KMSClient, { region: 'eu-west-1' });
  const replica = await there.send(new DescribeKeyCommand({ KeyId }));
  assert.match(replica.KeyMetadata?.Arn ?? '', /^arn:aws:kms:eu-west-1:/);
  await cluster.stop();
});

test('time passes when it is told to', async () => {
  const cluster = await Cluster.start({ regions: ['us-east-1'] });
  const kms = cluster.client(KMSClient);
  const KeyId = await makeKey(kms);
  await kms.send(new ScheduleKeyDeletionCommand({ KeyId, PendingWindowInDays: 7 }));
  await cluster.advance('4d');
  await cluster.advance(4 * 24 * 60 * 60 * 1000);
  await assert.rejects(kms.send(new DescribeKeyCommand({ KeyId })), { name: 'NotFoundException' });
  await cluster.stop();
});

test('the warning of a long advance is shown', async (t) => {
  // The output is canned, because a real warning takes 2,000 steps.
  const cluster = new Cluster();
  t.mock.method(cluster, 'command', async () => 'us-east-1: 2999-01-01T00:00:00Z\nwarning: too long\n');
  const { mock } = t.mock.method(process, 'emitWarning', () => {});
  await cluster.advance('1d');
  assert.deepEqual(mock.calls[0].arguments, ['too long', 'KeyrumWarning']);
});

test('an SDK retries what it is told to', async () => {
  const cluster = await Cluster.start({ regions: ['us-east-1'] });
  const kms = cluster.client(KMSClient);
  await cluster.answer('ThrottlingException', { operations: ['CreateKey'], times: 2 });
  const made = await kms.send(new CreateKeyCommand({}));
  assert.equal(made.$metadata.attempts, 3);
  await cluster.answer('KMSInternalException', { operations: ['CreateKey'], times: 1, afterChange: true });
  await kms.send(new CreateKeyCommand({}));
  const listed = await kms.send(new ListKeysCommand({}));
  assert.equal(listed.Keys?.length, 3);
  await assert.rejects(cluster.answer('ThrottlingException', { operations: ['decrypt'] }), /did you mean Decrypt/);
  await cluster.stop();
});

// Catches an `enforceIam` that has no effect, also under the explorer, and a call that hides its unknown role.
test('an unknown role is marked, or rejected with enforcement', async (context) => {
  const role = 'arn:aws:iam::000000000000:role/typo';
  const query = `Action=AssumeRole&Version=2011-06-15&RoleSessionName=test&RoleArn=${role}`;
  const assume = async (/** @type {Cluster} */ { endpoint }) =>
    (await fetch(endpoint, { method: 'POST', body: new URLSearchParams(query) })).text();
  const readyFile = path.join(temporaryDirectory(context), 'ready.json');
  const attach = (/** @type {Cluster} */ { facts }) => {
    fs.writeFileSync(readyFile, JSON.stringify(facts));
    process.env.KEYRUM_EXPLORE_READY_FILE = readyFile;
    return Cluster.start({ enforceIam: true }).finally(() => delete process.env.KEYRUM_EXPLORE_READY_FILE);
  };
  const [open, enforced] = [await Cluster.start(), await Cluster.start({ enforceIam: true })];
  context.after(() => Promise.all([open.stop(), enforced.stop()]));

  await assert.rejects(attach(open), /--enforce-iam/);
  assert.match(await assume(await attach(enforced)), /AccessDenied/);
  const session = await assume(open);
  const field = (/** @type {string} */ name) => session.split(new RegExp(`</?${name}>`))[1];
  const [accessKeyId, secretAccessKey, sessionToken] = ['AccessKeyId', 'SecretAccessKey', 'SessionToken'].map(field);
  await makeKey(open.client(KMSClient, { credentials: { accessKeyId, secretAccessKey, sessionToken } }));
  await makeKey(open.client(KMSClient));
  assert.deepEqual(
    (await open.calls()).map((call) => call.undeclaredRole),
    [role, null],
  );
  assert.match(await open.report(), /CreateKey -> 200 \(undeclared role .*typo\)\n +as .*assumed-role\/typo/);
  assert.equal((await open.calls())[0].decision?.readMode, 'linearizable');
});

test('what cannot be done is said', async () => {
  await assert.rejects(Cluster.start({ regions: ['nowhere'] }), /nowhere/);
  await assert.rejects(Cluster.start({ program: 'nothing/here' }), /nothing\/here is not an executable file/);
  assert.throws(() => new Cluster().client(KMSClient), /not started/);
  const cluster = await Cluster.start();
  await assert.rejects(cluster.kill('us-east-1/9'), /there is no node us-east-1\/9/);
  await assert.rejects(
    cluster.waitFor(() => false, 10),
    KeyrumError,
  );
  const mistake = new TypeError('a mistake in the condition');
  await assert.rejects(
    cluster.waitFor(() => Promise.reject(mistake)),
    mistake,
  );
  assert.doesNotMatch(await cluster.report(), /keyrum is ready/);
  await cluster.stop();
});

// Catches a notice that a program without a test framework never sees, and a dead cluster that fails its stop.
test('a cluster reports its notices when it stops, or when its process ends', async () => {
  const strict = await Cluster.start({ regions: ['us-east-1'], strict: true });
  await strict.answer('reset', () => {});
  await assert.rejects(strict.stop(), /affected nothing.*\nKeyrum is strict/);

  await strict.start();
  await strict.answer('reset');
  process.kill(strict.facts.regions['us-east-1'].nodes[0].pid, 'SIGKILL');
  await strict.stop();

  const script = "require('./index.js').Cluster.start().then((cluster) => cluster.answer('reset'))";
  const { status, output } = await run(process.execPath, ['-e', script], { KEYRUM_STRICT: 'off' });
  assert.equal(status, 0, output);
  assert.match(output, /^keyrum: fault \d+ .* affected nothing/);
});

test('a missing program is named', () => {
  const script = "require('./index.js').findProgram()";
  const find = () => execFileSync(process.execPath, ['-e', script], { cwd: path.dirname(__dirname), env: {}, stdio: 'pipe' });
  assert.throws(find, /KEYRUM_BIN/);
});

// Catches a failure inside the package that names neither the runtime nor a way to test with it.
test('another runtime is rejected', (context) => {
  context.after(() => delete process.versions.bun);
  process.versions.bun = '1.5.0';
  assert.throws(requireNode, /Bun is not supported.*`keyrum dev -- COMMAND`/);
});

// Catches a cluster in the terminal's process group, which Ctrl-C stops before the teardown.
test('Ctrl-C does not reach the cluster', async () => {
  const script = `require('./index.js').Cluster.start().then((cluster) => {
    const alive = setInterval(() => 0, 1000);
    process.on('SIGINT', () => cluster.command('fault', 'status').then(() => cluster.reset()).finally(() => clearInterval(alive)));
    process.kill(0, 'SIGINT');
  })`;
  const user = spawn(process.execPath, ['-e', script], { cwd: path.dirname(__dirname), detached: true, stdio: 'inherit' });
  assert.deepEqual(await once(user, 'exit'), [0, null]);
});

test('no cluster outlives its process, and none keeps it from ending', async () => {
  const print = 'console.log(cluster.facts.regions["us-east-1"].nodes[0].pid)';
  const script = `require('./index.js').Cluster.start().then((cluster) => { ${print}; if (process.argv[1]) setInterval(() => 0, 1000) })`;
  for (const stays of [[], ['stays']]) {
    const options = { cwd: path.dirname(__dirname), env: { ...process.env, KEYRUM_BIN: findProgram() } };
    const user = spawn(process.execPath, ['-e', script, ...stays], options);
    const ended = once(user, 'exit');
    const [line] = await once(user.stdout, 'data');
    if (stays.length > 0) user.kill('SIGKILL');
    await ended;
    const deadline = Date.now() + 10_000;
    while (isThere(Number(line))) {
      assert.ok(Date.now() < deadline, 'the cluster goes on');
      await sleep(10);
    }
  }
});
