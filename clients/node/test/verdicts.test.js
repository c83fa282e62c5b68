/** The facts that the fixture reports about a test under a fault, and what the explorer makes of them. */
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const path = require('node:path');
const { text } = require('node:stream/consumers');
const { test } = require('node:test');

const { findProgram } = require('../index.js');
const { STACK, isolateEnvironment, temporaryDirectory } = require('./isolation.js');
const { FRAMEWORKS, ROOT, run } = require('./runners.js');

isolateEnvironment();

/**
 * The facts of the rows, by a pattern of their names. The first match applies. `call1` is the request ID of a test's
 * first call.
 * @type {[RegExp, string | RegExp][]}
 */
const FACTS = [
  [/^buggy retried/, 'failure call1; failed'],
  [/^buggy group/, /failure call1; failure; failed$/],
  [/child$/, 'failure; failed'],
  [/violates$/, 'invariants; invariant call2; failed with 1 invariant'],
  [/^buggyLoses and (correctPropagates|correctChains)/, 'caught call2; passed'],
  // Nothing may link a swallowed error to the test, or look like an accepted failure or an error status.
  [/^buggy/, /^(?!.*(call1|unanswered|may_fail|503))/],

  [/^leak/, /^caught call1; (caught; )?failure; failed$/],
  [/^(equal|toBe) of/, 'caught call1; failure ["cannot store card 4111 1111","wrong user"]; failed'],
  [/^name of/, 'caught call1; failure ["Error","RangeError"]; failed'],
  [/of the rejection$/, /^caught call1; failure call1( \[.*\])?; failed$/],

  [/^correctResponds block/, /^may_fail; may_fail( \[.*\])?; failed$/],
  [/^correctResponds invariant/, 'failure [503,200]; invariants; failed with 1 invariant'],
  [/^correctResponds undeclared/, 'failure [503,200]; failed'],
  [/^correctWraps.* (rejects|twice|caught)$/, /^(caught; )+passed$/],
  [/^correct(Message|Helper) examined/, 'caught; failure ["unavailable","wrong user"]; failed'],
  [/^correctWraps|examined$/, /^(caught; )*failure( \[.*\])?; (invariants; )?failed/],
  [/(twice|caught)$/, 'caught call1; caught call2; passed'],
  [/(rejects|inverted)$/, 'caught call1; passed'],
  [/^correct(Propagates|Chains)/, /^(caught call\d; )?failure call\d; (invariants; )?failed/],

  [/group$/, /failure call1; failure call2; failed$|failure call2; failure call1; failed$/],
  [/unanswered$/, 'failure unanswered; failed'],
  [/clean-up$/, 'caught call1; failure call2 in the clean-up; passed'],
  [/nested$/, /^(?=.*caught call1)(?=.*failure call1)(?=.*passed with 1 invariant)(?!.*failure.*failure).*; failed$/],
];

/**
 * Returns the fact in a request of the test protocol, as in `failure call1`.
 * @param {any} body
 * @returns {string}
 */
function describeFact({ phase, outcome, invariants, kind, request_ids: ids = [], unanswered, compared, cleanup }) {
  if (!kind) return phase ?? (invariants ? `${outcome} with ${invariants} invariant` : outcome);
  const operands = compared?.length > 0 && JSON.stringify(compared);
  return [kind, ...ids, unanswered && 'unanswered', operands, cleanup && 'in the clean-up'].filter(Boolean).join(' ');
}

/**
 * Runs the whole table once against a mock of the explorer, which fails every call. Returns each attempt's requests.
 * @param {import('node:test').TestContext} context
 * @param {string[]} args
 */
async function attemptsOf(context, args) {
  /** @type {{ name: string, callCount: number, requests: any[] }[]} */
  const attempts = [];
  let openCount = 0;
  const server = http.createServer(async (request, response) => {
    const body = JSON.parse((await text(request)) || '{}');
    const route = request.url?.replace('/_keyrum/', '') ?? '';
    // The explorer judges tests that overlap as one.
    if (route === 'test/begin' && openCount++ === 0) attempts.push({ name: body.name.trim(), callCount: 0, requests: [] });
    if (route === 'test/end') openCount -= 1;

    const attempt = attempts[attempts.length - 1];
    if ('test' in body) attempt.requests.push(body);
    if (route !== '/') return response.end(JSON.stringify({ test: 1, passed: true, report: '', notices: [] }));
    response.writeHead(400, { 'x-amzn-requestid': `call${++attempt.callCount}` });
    response.end(JSON.stringify({ __type: 'DisabledException', message: 'the key is disabled' }));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  context.after(() => server.close());

  const endpoint = `http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (server.address()).port}`;
  const ready = path.join(temporaryDirectory(context), 'ready.json');
  fs.writeFileSync(ready, JSON.stringify({ endpoint, regions: { 'us-east-1': {} } }));
  const { output } = await run(process.execPath, args, { VERDICTS: '.', KEYRUM_EXPLORE_READY_FILE: ready });
  assert.ok(attempts.length > 250, output);
  return attempts;
}

for (const [framework, args] of Object.entries(FRAMEWORKS)) {
  // Catches a fact with which the explorer would take harm for a safe failure, a missing one with which it would doubt
  // a correct program, a failure without its text, and a retry that hides an attempt or repeats its errors.
  test(`in ${framework}, the facts do not depend on the spelling`, async (context) => {
    const attempts = await attemptsOf(context, args);
    const wrong = attempts.flatMap(({ name, requests }) => {
      const facts = requests.map(describeFact).join('; ');
      const [, expected] = FACTS.find(([pattern]) => pattern.test(name)) ?? [];
      const isExpected = expected instanceof RegExp ? expected.test(facts) : expected === facts;
      const isExplained = requests.every(({ kind, message }) => kind !== 'failure' || message);
      return isExpected && isExplained ? [] : `${name}: ${facts}`;
    });
    assert.deepEqual(wrong, []);

    assert.equal(attempts.filter(({ name }) => name === 'buggy retried').length, framework === 'node:test' ? 0 : 2);
    const { requests = [] } = attempts.find(({ name }) => name === 'equal of the error') ?? {};
    assert.partialDeepStrictEqual(requests[0], { code: 'Error', message: 'cannot store card 4111 1111' });
    assert.match(requests[1].location, /frameworks\/verdicts\.js:\d+$/);
  });
}

// Catches a report that the explorer rejects or misreads.
for (const [row, status] of Object.entries({
  'buggyLoses invariant none': 1,
  'buggyLoses invariant count --strict=false': 0,
  'buggyLoses invariant count': 3,
  'buggyLoses invariant laterCall': 3,
  'buggyLoses undeclared count': 3,
  'buggyLeaks violates': 1,
  'buggy child': 3,
  'correct child': 3,
  'correctChains and correctChains caught': 0,
  'correctWraps and correctWraps caught': 3,
  'correctWraps undeclared none': 3,
  'correctResponds block count': 0,
  'correctResponds invariant count': 0,
  'correctResponds undeclared count': 3,
  'equal of the error': 0,
  'leakNegation of the error': 3,
  'correct nested': 0,
})) {
  test(`the explorer exits with ${status} for ${row}`, async () => {
    const [VERDICTS, ...flags] = row.split(/ (?=--)/);
    const explore = ['lab', 'explore', '--seed-file', STACK, '--fault=outage', ...flags, '--'];
    const explored = await run(findProgram(), [...explore, process.execPath, 'test/frameworks/node.js'], { VERDICTS });
    assert.equal(explored.status, status, explored.output);
    const isPass = status === 0 && flags.length === 0;
    const passed = VERDICTS.endsWith('caught') ? /: 2 ok/ : /\d (safe|no failover)/;
    assert.match(explored.output, isPass ? passed : /\d (HARM|unclear)/);
    if (VERDICTS.startsWith('correctWraps')) assert.match(explored.output, /\{ cause: error \}/);
  });
}

// Catches a runner's second attempt that passes a test whose first attempt has shown a missing retry.
test("a runner's retry hides no finding", async () => {
  const explore = ['lab', 'explore', '--seed-file', STACK, '--fault=throttle', '--', process.execPath];
  const { status, output } = await run(findProgram(), [...explore, ...FRAMEWORKS.Vitest], { VERDICTS: 'buggy retried' });
  assert.equal(status, 1, output);
  assert.match(output, /a transient error is not retried/);
});

// Catches a finding or an unclear case in correct code.
test('the example of the README passes every fault', async () => {
  const readme = fs.readFileSync(path.join(ROOT, 'README.md'), 'utf8');
  const example = [...readme.matchAll(/^```js\n(.*?)^```$/gms)].at(-1)?.[1] ?? '';
  const command = [process.execPath, '--input-type=module', '--eval', example];
  const { status, output } = await run(findProgram(), ['lab', 'explore', '--jobs=4', '--', ...command]);
  assert.equal(status, 0, output);
});
