/** What a test's failure under a fault means to the explorer. */
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const path = require('node:path');
const { text } = require('node:stream/consumers');
const { test } = require('node:test');
const vm = require('node:vm');

const { failedCalls, recordFailure } = require('../failed-calls.js');
const { findProgram } = require('../index.js');
const { judge } = require('../verdict.js');
const { STACK, isolateEnvironment, temporaryDirectory } = require('./isolation.js');
const { FRAMEWORKS, ROOT, run } = require('./runners.js');

isolateEnvironment();

/**
 * Runs the whole table once against a mock of the explorer, which fails every call. Returns each test's reports.
 * @param {import('node:test').TestContext} context
 * @param {string[]} args
 */
async function reportsOf(context, args) {
  /** @type {{ name: string, invariants: number, kinds: Set<string>, output?: string[] }[]} */
  const tests = [];
  const server = http.createServer(async (request, response) => {
    const body = JSON.parse((await text(request)) || '{}');
    if (body.event === 'end') tests.push({ ...body, kinds: new Set() });
    if (body.kind) tests.at(-1)?.kinds.add(body.kind);
    if (body.output) tests[tests.length - 1].output = body.output;
    const error = { __type: 'DisabledException', message: 'the key is disabled' };
    response.statusCode = request.url === '/' ? 400 : 200;
    response.end(JSON.stringify(request.url === '/' ? error : { calls: [], faults: [], nodes: [], sections: [] }));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  context.after(() => server.close());
  const endpoint = `http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (server.address()).port}`;
  const ready = path.join(temporaryDirectory(context), 'ready.json');
  fs.writeFileSync(ready, JSON.stringify({ endpoint, regions: { 'us-east-1': {} } }));
  const { output } = await run(process.execPath, args, { VERDICTS: '.', KEYRUM_EXPLORE_READY_FILE: ready });
  assert.ok(tests.length > 150, output);
  return tests;
}

for (const [framework, args] of Object.entries(FRAMEWORKS)) {
  // Catches an added assertion that turns harm into a pass, harm in a correct program, and an unclear failure
  // without its message.
  test(`in ${framework}, the verdict does not depend on the spelling`, async (context) => {
    const wrong = (await reportsOf(context, args)).filter(({ name, kinds, output }) => {
      if (kinds.has('unclear') && !output?.length) return true;
      const reported = [...kinds].join();
      if (name.endsWith('child')) return reported !== 'child-failed';
      if (/buggyLeaks.* (differs|toContain|violates)/.test(name)) return !kinds.has('violation');
      if (name.includes('buggy')) return kinds.has('safe') || kinds.has('error-status');
      return reported !== (/Responds (invariant|undeclared)/.test(name) ? 'error-status' : 'safe');
    });
    assert.deepEqual(wrong, []);
  });
}

// Catches lost data that counts as safe, because the test looks for it in a helper or a callback.
test("an error in a test's helper is not the application's", async () => {
  const call = () => Promise.reject(Object.assign(new Error('down'), { $metadata: {} }));
  for (const [handler, kind] of Object.entries({ 'return []': 'unclear', 'throw new Error()': 'safe' })) {
    const source = `async (record, call) => { try { await record({}, call()); } catch { ${handler}; } }`;
    const save = vm.runInThisContext(source, { filename: '/app.js' });
    const helper = async () => assert.ok((await save(recordFailure, call))[0].length);
    let failure;
    try {
      await helper();
    } catch (error) {
      failure = error;
    }
    assert.equal(judge(failure, failedCalls.splice(0), false), kind);
  }
});

// Catches a report that the explorer rejects or misreads.
for (const [row, status] of Object.entries({
  'buggyLoses invariant none': 1,
  'buggyLoses invariant count --strict=false': 0,
  'buggyLoses invariant count': 3,
  'buggyLoses invariant laterCall': 3,
  'buggyLoses undeclared count': 3,
  'buggyLeaks violates': 1,
  'buggy child': 3,
  'correct child': 0,
  'correctWraps and correctWraps caught': 0,
  'correctResponds block count': 0,
  'correctResponds invariant count': 0,
  'correctMessage examined': 0,
  'correctResponds undeclared count': 3,
})) {
  test(`the explorer exits with ${status} for ${row}`, async () => {
    const [VERDICTS, ...flags] = row.split(/ (?=--)/);
    const explore = ['lab', 'explore', '--seed-file', STACK, '--fault=outage', ...flags, '--'];
    const explored = await run(findProgram(), [...explore, process.execPath, 'test/frameworks/node.js'], { VERDICTS });
    assert.equal(explored.status, status, explored.output);
    assert.match(explored.output, VERDICTS.endsWith('caught') ? /: 2 ok/ : /\d (safe|no failover|HARM|unclear)/);
    if (VERDICTS.startsWith('buggy')) assert.match(explored.output, /\d (HARM|unclear)/);
  });
}

// Catches a finding or an unclear case in correct code.
test('the example of the README passes every fault', async () => {
  const readme = fs.readFileSync(path.join(ROOT, 'README.md'), 'utf8');
  const example = [...readme.matchAll(/^```js\n(.*?)^```$/gms)].at(-1)?.[1] ?? '';
  const command = [process.execPath, '--input-type=module', '--eval', example];
  const { status, output } = await run(findProgram(), ['lab', 'explore', '--jobs=4', '--', ...command]);
  assert.equal(status, 0, output);
});
