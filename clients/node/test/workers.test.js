/** The guard in worker threads, for each kind of entry and each way to pass variables. */
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const net = require('node:net');
const path = require('node:path');
const { test } = require('node:test');
const tls = require('node:tls');
const { pathToFileURL } = require('node:url');
// As in an application that is loaded before the fixture.
const { MessageChannel, SHARE_ENV, Worker } = require('node:worker_threads');

const { guardFile, setGuard } = require('../guard.js');
const { isolateEnvironment, temporaryDirectory } = require('./isolation.js');
const { run } = require('./runners.js');

const originalPostMessage = MessagePort.prototype.postMessage;

isolateEnvironment();
guardFile();

const builtin = (/** @type {string} */ name) => `globalThis.process.getBuiltinModule('${name}')`;
const post = (/** @type {string} */ value) => `${builtin('worker_threads')}.parentPort.postMessage(${value})`;

/** The outcome of a request to AWS. A look-up shows that it has passed the guard, and keeps it on this machine. */
const REQUEST = `new Promise((resolve) => {
  ${builtin('dns')}.lookup = (...args) => args.at(-1)(new Error('AWS'));
  ${builtin('https')}.get('https://kms.us-east-1.amazonaws.com').on('error', (error) => resolve(error.message));
})`;
const PROBE = `${REQUEST}.then((outcome) => ${post('outcome')});`;
const REFUSED = /kms\.us-east-1\.amazonaws\.com was not sent.* started this worker thread/;

/**
 * Returns a worker's first message.
 * @param {string | URL} entry
 * @param {import('node:worker_threads').WorkerOptions} [options]
 */
async function answerOf(entry, options) {
  const worker = new Worker(entry, options);
  try {
    return (await once(worker, 'message'))[0];
  } finally {
    await worker.terminate();
  }
}

/**
 * Returns a function that writes a temporary file and returns its path.
 * @param {import('node:test').TestContext} context
 */
function writer(context) {
  const directory = temporaryDirectory(context);
  return (/** @type {string} */ name, /** @type {string} */ code) => {
    fs.writeFileSync(path.join(directory, name), code);
    return path.join(directory, name);
  };
}

/**
 * Runs a worker as a file without a fixture does.
 * @template T
 * @param {() => Promise<T>} start
 */
async function unguarded(start) {
  const { postMessage } = MessagePort.prototype;
  MessagePort.prototype.postMessage = originalPostMessage;
  setGuard(false);
  try {
    return await start();
  } finally {
    MessagePort.prototype.postMessage = postMessage;
    setGuard(true);
  }
}

test('no variables take a worker to AWS', async () => {
  const before = { ...process.env };
  for (const env of [undefined, {}, { ...process.env, OWN: '1' }, SHARE_ENV]) {
    assert.match(await answerOf(PROBE, /** @type {any} */ ({ eval: true, env })), REFUSED);
  }
  assert.deepEqual({ ...process.env }, before);
  assert.equal(await unguarded(() => answerOf(PROBE, { eval: true })), 'AWS');
});

// Catches a pool that keeps the setting of `environment` that it was started under.
test('a running worker follows the guard of its file', async (context) => {
  const code = `${builtin('worker_threads')}.parentPort.on('message', () => { ${PROBE} })`;
  for (const startsGuarded of [true, false]) {
    setGuard(startsGuarded);
    const worker = new Worker(code, { eval: true });
    context.after(() => worker.terminate());
    for (const isOn of [false, true]) {
      setGuard(isOn);
      worker.postMessage('send');
      assert.match((await once(worker, 'message'))[0], isOn ? REFUSED : /^AWS$/);
    }
  }
});

test('the guard precedes each kind of entry, and its imports', async (context) => {
  const write = writer(context);
  const eager = write('eager.mjs', `${post(`await ${REQUEST}`)};`);
  const importEager = `import ${JSON.stringify(pathToFileURL(eager))};`;

  for (const file of [write('main.cjs', PROBE), write('main.ts', `type A = 1; ${PROBE}`), write('main.js', importEager)]) {
    assert.match(await answerOf(file), REFUSED, file);
  }
  assert.match(await answerOf(new URL(`data:text/javascript;base64,${btoa(importEager)}`)), REFUSED);

  const nested = `new (${builtin('worker_threads')}.Worker)(${JSON.stringify(eager)}, { env: {} })`;
  for (const code of [
    `#!/usr/bin/env node\n${importEager}`,
    `type A = 1; ${importEager}`,
    `type A = 1; const process = require('node:process'); ${PROBE} // the end`,
    `await 0; ${PROBE}`,
    `${nested}.on('message', (outcome) => ${post('outcome')})`,
  ]) {
    assert.match(await answerOf(code, { eval: true }), REFUSED, code);
  }
});

test("the guard covers a worker's own preloads, whatever its entry", async (context) => {
  const write = writer(context);
  const imported = ['--import', write('imported.mjs', PROBE)];
  // This request begins before the guard is loaded. Its address is not loopback, but stays on this machine.
  const early = `${builtin('dns')}.lookup = (...args) => setImmediate(args.at(-1), null, [{ address: '0.0.0.0', family: 4 }]);
    fetch('https://kms.us-east-1.amazonaws.com').catch(({ cause }) => ${post('cause.message')});`;
  const required = ['--require', write('required.cjs', early)];

  for (const execArgv of [imported, required]) {
    assert.match(await answerOf(write('empty.js', ''), { execArgv }), REFUSED);
    assert.match(await answerOf(new URL('data:text/javascript,'), { execArgv }), REFUSED);
    assert.match(await answerOf('export {}', { eval: true, execArgv }), REFUSED);
    assert.match(await answerOf('', { eval: true, execArgv: ['--input-type=module', ...execArgv] }), REFUSED);
  }
});

// Catches a nested worker that takes the place of its parent in the check that the guard was loaded.
test("a worker's preload can import a fixture and start a worker", async (context) => {
  const setup = `require(${JSON.stringify(require.resolve('../guard.js'))}).guardFile();
    if (${builtin('worker_threads')}.workerData) new (${builtin('worker_threads')}.Worker)('', { eval: true });`;
  const execArgv = ['--require', writer(context)('setup.cjs', setup)];
  assert.match(await answerOf(PROBE, { eval: true, execArgv, workerData: true }), /was not sent/);
});

test("the thread of the module loader's hooks has the guard", async (context) => {
  const hooks = writer(context)('hooks.mjs', `export const initialize = async (port) => port.postMessage(await ${REQUEST});`);
  const code = `
    require('./guard.js').guardFile();
    const { port1, port2 } = new MessageChannel();
    require('node:module').register(${JSON.stringify(pathToFileURL(hooks))}, { data: port2, transferList: [port2] });
    port1.once('message', console.log);`;
  const { output } = await run(process.execPath, ['--no-warnings', '--eval', code]);
  assert.match(output, REFUSED);
});

test('a worker that may not read the guard fails with the option that it needs', async () => {
  const execArgv = ['--permission', '--allow-net', '--no-warnings'];
  const error = await answerOf(PROBE, { eval: true, execArgv }).catch((error) => error);
  const [option] = /--allow-fs-read=\S+/.exec(error.message) ?? assert.fail(error);
  assert.match(await answerOf(PROBE, { eval: true, execArgv: [...execArgv, option] }), REFUSED);
});

// Catches a release of Node.js that starts its workers in another way.
test('a worker that starts without the guard fails', async (context) => {
  context.mock.method(MessagePort.prototype, 'postMessage', originalPostMessage);
  await assert.rejects(answerOf('setInterval(() => {}, 1000)', { eval: true }), /cannot keep a worker thread away from AWS/);
});

test("a worker's children get a dead endpoint", async () => {
  const child = `${builtin('child_process')}.execSync('printf %s $AWS_ENDPOINT_URL', { env: {} })`;
  assert.equal(await answerOf(post(`String(${child})`), { eval: true }), 'http://127.0.0.1:1');
});

test("no client reaches AWS through a proxy, but a database's client can start TLS", async (context) => {
  const proxy = http.createServer().on('connect', (_, socket) => {
    socket.on('error', () => {}).once('data', () => socket.destroy());
    socket.write('HTTP/1.1 200 OK\r\n\r\n');
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  context.after(() => proxy.close());

  const { port } = /** @type {net.AddressInfo} */ (proxy.address());
  const agent = `new (${builtin('https')}.Agent)({ proxyEnv: { HTTPS_PROXY: 'http://127.0.0.1:${port}' } })`;
  assert.match(await answerOf(`${builtin('https')}.globalAgent = ${agent}; ${PROBE}`, { eval: true }), REFUSED);

  const host = 'orders.c1.us-east-1.rds.amazonaws.com';
  const socket = net.connect({ host, port, family: 4, lookup: (_host, _options, found) => found(null, '127.0.0.1', 4) });
  await once(socket, 'connect');
  const [error] = await once(tls.connect({ socket, servername: host }), 'error');
  assert.notEqual(error.name, 'KeyrumError');
});

test('a Web Worker has the guard', async (context) => {
  const write = writer(context);
  const entry = write('entry.js', `${REQUEST}.then((outcome) => postMessage(this ? outcome : 'module: ' + outcome));`);
  const code = `
    require('./guard.js').guardFile();
    for (const type of ['classic', 'module']) {
      const worker = new Worker(${JSON.stringify(pathToFileURL(entry))}, { type });
      worker.onmessage = ({ data }) => (console.log(data.split(' was not sent')[0]), worker.terminate());
    }`;
  const { output } = await run(process.execPath, ['--experimental-web-worker', '--no-warnings', '--eval', code]);
  const request = 'the request to kms.us-east-1.amazonaws.com';
  assert.deepEqual(output.trim().split('\n').sort(), [`module: ${request}`, request]);
});

// Catches a correct worker that the prelude changes.
test('a worker sees the same surroundings with and without the guard', async (context) => {
  const write = writer(context);
  const facts = (/** @type {string} */ more) => `const threads = ${builtin('worker_threads')};
    threads.parentPort.postMessage([
      ${more}, threads.workerData, process.argv.slice(1), process.execArgv, process._eval === undefined,
      process.mainModule?.filename, { ...process.env }, Object.keys(globalThis).sort(), (function () { return !this; })(),
      /:(\\d+):\\d+\\)?$/m.exec(new Error().stack.split('\\n')[1])[1],
    ]);`;
  const preload = write('preload.mjs', 'globalThis.preloaded = true;');

  /** @type {[string | URL, import('node:worker_threads').WorkerOptions?][]} */
  const entries = [
    [write('main.cjs', facts('require.main === module, __filename'))],
    [write(`it's "main" #1.mjs`, facts('import.meta.main, import.meta.url')), { env: { OWN: '1' } }],
    [write('detected.js', facts('import.meta.main')), { execArgv: ['--import', preload] }],
    [write('bare.js', facts('module.id')).replace(/\.js$/, '')],
    [facts('typeof require, __filename'), { eval: true }],
    [`#!/usr/bin/env node\n/* first */ 'use strict'; ${facts('0')}`, { eval: true }],
    [`var twice; function twice() {} const process = require('node:process'); ${facts('typeof twice')}`, { eval: true }],
    [`const lexical = 1; ${facts("new Function('return lexical')()")}`, { eval: true }],
    [`'use strict'; // import nothing\nfunction task(a: 1) {} ${facts('typeof globalThis.task')}`, { eval: true }],
    [`var process = globalThis.process; await 0; ${facts('0')}`, { eval: true }],
    [`import('node:os').then(({ EOL }) => { ${facts('EOL')} })`, { eval: true }],
    [`import { EOL } from 'node:os'; ${facts('EOL, import.meta.main')}`, { eval: true }],
    [facts('import.meta.main'), { eval: true, execArgv: ['--input-type=module'] }],
    [new URL(`data:text/javascript,${encodeURIComponent(facts('import.meta.main'))}`)],
    [`setImmediate(() => { ${facts('0')} })`, { eval: true, execArgv: ['--pending-deprecation', '--throw-deprecation'] }],
    [`const text = \`; import 'a'\`; ${facts('text')}`, { eval: true }],
  ];
  for (const [entry, own] of entries) {
    const start = () => answerOf(entry, { argv: ['a', 1], workerData: { b: 2 }, ...own });
    assert.deepEqual(await start(), await unguarded(start), String(entry));
  }

  await assert.rejects(answerOf(write('throws.js', "throw new RangeError('own')")), RangeError);
  await assert.rejects(answerOf(`${preload}.absent`), { code: 'MODULE_NOT_FOUND' });
  await assert.rejects(answerOf('a b', { eval: true }), SyntaxError);
});

test("an application's message of the same type stays as it is", async () => {
  const { port1, port2 } = new MessageChannel();
  port1.postMessage({ type: 'loadScript', doEval: false, filename: 'a.js' });
  assert.deepEqual(await once(port2, 'message'), [{ type: 'loadScript', doEval: false, filename: 'a.js' }]);
  port1.close();
});
