/** Crosses buggy and correct programs with spellings of an assertion. VERDICTS is a pattern for the tests to run. */
'use strict';

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');

const { KMS } = require('@aws-sdk/client-kms');

const CARD = 'card 4111 1111';
const kms = new KMS({ maxAttempts: 1 });

async function encrypt() {
  const { CiphertextBlob } = await kms.encrypt({ KeyId: 'alias/app', Plaintext: Buffer.from(CARD) });
  return Buffer.from(CiphertextBlob).toString('hex');
}

/** Each program returns an HTTP status. */
const PROGRAMS = {
  async buggyLoses(rows) {
    await PROGRAMS.correctResponds(rows);
    return 200;
  },
  async buggyLeaks(rows) {
    rows.push(await encrypt().catch(() => CARD));
    return 200;
  },
  async correctPropagates(rows) {
    rows.push(await encrypt());
    return 200;
  },
  async correctWraps(rows) {
    if ((await PROGRAMS.correctResponds(rows)) !== 200) throw new Error('unavailable');
    return 200;
  },
  async correctChains(rows) {
    try {
      return await PROGRAMS.correctPropagates(rows);
    } catch (cause) {
      throw new Error(`cannot store ${CARD}`, { cause });
    }
  },
  correctResponds: (rows) => PROGRAMS.correctPropagates(rows).catch(() => 503),
};

const SPELLINGS = {
  none: () => {},
  count: (rows) => assert.equal(rows.length, 1),
  notFound: (rows) => assert.equal(rows.length ? 200 : 404, 200),
  truthy: (rows) => assert.ok(rows.length),
  notEmpty: (rows) => assert.notDeepEqual(rows, []),
  negation: (rows) => assert.ok(!rows.includes(CARD)),
  differs: (rows) => assert.notEqual(rows[0], CARD),
  pattern: (rows) => assert.doesNotMatch(rows.join(), /4111 /),
  typeError: (rows) => assert.ok(rows[0].length > CARD.length),
  roundTrip: (rows) => kms.decrypt({ CiphertextBlob: Buffer.from(rows.join(), 'hex') }),
  laterCall: async (rows) => assert.ok(!rows.includes(await encrypt())),
  thrown(rows) {
    if (rows.length === 0 || rows.includes(CARD)) throw new Error('wrong');
  },
};

const MATCHERS = {
  toHaveLength: (rows, expect) => expect(rows).toHaveLength(1),
  toContain: (rows, expect) => expect(rows).not.toContain(CARD),
  toContainText: (rows, expect) => expect(rows.join()).not.toContain(CARD),
};

const checkMessage = (error) => assert.equal(error.message, 'wrong user');

const DENIAL = 'wrong user';

function isDenial(error) {
  const { message } = error;
  return message === DENIAL;
}

/** Tests that catch the application's error, and then fail. Those named `buggy` look at the data, and not the error. */
const EXAMINATIONS = {
  async correctMessage() {
    try {
      await PROGRAMS.correctWraps([]);
    } catch (error) {
      assert.equal(error.message, 'wrong user');
    }
  },
  async correctPredicate() {
    const error = await PROGRAMS.correctWraps([]).catch((reason) => reason);
    assert.ok(error instanceof RangeError);
  },
  async correctDerived() {
    let text;
    await PROGRAMS.correctWraps([]).catch(({ message }) => {
      text = `${message}.`;
    });
    assert.match(text, /wrong user \(/);
  },
  async correctValidator() {
    await assert.rejects(PROGRAMS.correctWraps([]), (error) => {
      assert.equal(error.code, 403);
      return true;
    });
  },
  async correctHelper() {
    const [outcome] = await Promise.allSettled([PROGRAMS.correctWraps([])]);
    checkMessage(outcome.reason);
  },
  async correctCondition() {
    try {
      await PROGRAMS.correctWraps([]);
    } catch (error) {
      if (error.code !== 403) {
        // eslint-disable-next-line preserve-caught-error -- With a cause, the failure would carry the call's error.
        throw new Error('wrong error');
      }
    }
  },
  async correctMatcher(expect) {
    const error = await PROGRAMS.correctWraps([]).catch((reason) => reason);
    if (!expect) assert.equal(error.details.user, 'guest');
    expect({ code: error.code })
      .toEqual({ code: 403 });
  },
  async correctUnexpected() {
    try {
      await PROGRAMS.correctWraps([]);
    } catch {
      assert.fail('unexpected');
    }
  },
  async correctOwnPredicate() {
    const errors = [];
    await PROGRAMS.correctWraps([]).catch((error) => {
      errors.push(error);
    });
    assert.ok(errors.every((each) => isDenial(each)));
  },
  async buggyChained() {
    const rows = [CARD];
    const size = await PROGRAMS.correctWraps(rows).catch(() => {}).then(() => rows.length);
    assert.equal(size, 0);
  },
  async buggyHandler() {
    const rows = [CARD];
    const size = await PROGRAMS.correctWraps(rows).catch(() => rows.length);
    assert.equal(size, 0);
  },
  async buggySettled() {
    const rows = [CARD];
    const [, size] = await Promise.allSettled([PROGRAMS.correctWraps(rows), rows.length]);
    assert.equal(size.value, 0);
  },
  async buggyMixedValue() {
    const rows = [CARD];
    const error = await PROGRAMS.correctWraps(rows).catch((reason) => reason);
    const result = { error, size: rows.length };
    assert.equal(result.size, 0);
  },
  async buggyAddedError() {
    const result = { rows: [CARD] };
    result.error = await PROGRAMS.correctWraps(result.rows).catch((reason) => reason);
    assert.equal(result.rows.length, 0);
  },
  async buggyHelper() {
    const rows = [CARD];
    const checkRows = (cause) => assert.equal(rows.length, 0, cause.message);
    const error = await PROGRAMS.correctWraps(rows).catch((reason) => reason);
    checkRows(error);
  },
  async buggyData() {
    const rows = [CARD];
    const error = await PROGRAMS.correctWraps(rows).catch((reason) => reason);
    assert.equal(rows.length, 0, `after the error ${error}`);
  },
  async buggyDataAndError() {
    const rows = [CARD];
    const error = await PROGRAMS.correctWraps(rows).catch((reason) => reason);
    assert.ok(error && rows.length === 0);
  },
  async buggyCondition() {
    const rows = [CARD];
    try {
      await PROGRAMS.correctWraps(rows);
    } catch (error) {
      if (rows.length > 0) {
        assert.fail(`left by ${error.name}`);
      }
    }
  },
  async buggySwallowed() {
    await PROGRAMS.buggyLoses([]);
    const error = await PROGRAMS.correctWraps([]).catch((reason) => reason);
    checkMessage(error);
  },
};

/** Fails with `wrong user` while KMS works. Otherwise its error has the KMS error as its cause, and shows the card. */
async function deny() {
  await PROGRAMS.correctChains([]);
  throw new RangeError(DENIAL);
}

/** Checks of the error that `deny` has thrown. Those named `leak` find the card in it. */
const ERROR_CHECKS = {
  equal: (error) => assert.equal(error.message, DENIAL),
  name: (error) => assert.deepEqual(error.name, 'RangeError'),
  toBe: (error, expect) => expect(error.message).toBe(DENIAL),
  leakNegation: (error) => assert.ok(!error.message.includes(CARD)),
  leakDiffers: (error) => assert.notEqual(error.message, `cannot store ${CARD}`),
  leakPattern: (error) => assert.match(error.message, /^\D*$/),
  leakToBe: (error, expect) => expect(error.message).not.toBe(`cannot store ${CARD}`),
  leakToContain: (error, expect) => expect(error.message).not.toContain(CARD),
  leakToMatch: (error, expect) => expect(error.message).toMatch(/^\D*$/),
  leakAsymmetric: (error, expect) => expect(error.message).toEqual(expect.not.stringContaining(CARD)),
};

/** Assertions that `deny` fails with a certain error. */
const REJECTIONS = {
  object: async (run) => await assert.rejects(run(), { message: DENIAL }),
  class: async (run) => await assert.rejects(run(), RangeError),
  toThrowText: (run, expect) => expect(run()).rejects.toThrow(DENIAL),
  toThrowPattern: (run, expect) => expect(run()).rejects.toThrow(/wrong/),
  toThrowClass: (run, expect) => expect(run()).rejects.toThrow(RangeError),
  toBeInstanceOf: (run, expect) => expect(run()).rejects.toBeInstanceOf(RangeError),
  toMatchObject: (run, expect) => expect(run()).rejects.toMatchObject({ message: DENIAL }),
  leakValidator: async (run) => await assert.rejects(run(), (error) => !error.message.includes(CARD)),
  leakToThrow: (run, expect) => expect(run()).rejects.not.toThrow(CARD),
  leakAsymmetric: (run, expect) => expect(run()).rejects.toMatchObject({ message: expect.not.stringContaining(CARD) }),
};

/**
 * @param {typeof import('../../jest.js').useCluster} useCluster
 * @param {Record<'test' | 'describe' | 'afterEach' | 'failingTest' | 'spy', Function>
 *   & { expect?: Function, retriedTest?: Function }} framework
 */
function verdicts(useCluster, { test, describe, afterEach, failingTest, retriedTest, expect, spy }) {
  const cluster = useCluster();
  const isSelected = (name) => new RegExp(process.env.VERDICTS).test(name);
  const define = (name, body, add = test) => isSelected(name) && add(name, body);
  for (const [programName, program] of Object.entries(PROGRAMS)) {
    for (const way of ['block', 'invariant', 'undeclared']) {
      for (const [spelling, check] of Object.entries({ ...SPELLINGS, ...(expect && MATCHERS) })) {
        define(`${programName} ${way} ${spelling}`, async () => {
          const rows = [];
          if (way === 'invariant') cluster.invariant(() => true);
          const status = await program(rows);
          if (way === 'block') cluster.mayFail(() => assert.ok(status < 300));
          else if (expect) expect(status).toBe(200);
          else assert.equal(status, 200);
          await check(rows, expect);
        });
      }
    }
  }
  for (const program of [PROGRAMS.correctPropagates, PROGRAMS.correctWraps, PROGRAMS.correctChains]) {
    define(`${program.name} returned`, () => program([]));
    define(`${program.name} in parallel`, async () => void (await Promise.all([program([]), program([])])));
    define(`${program.name} resolves`, async () => {
      await (expect ? expect(program([])).resolves.toBe(200) : assert.doesNotReject(program([])));
    });
    define(`${program.name} rejects`, () => assert.rejects(() => program([])));
    define(`${program.name} rejects twice`, async () => {
      await assert.rejects(program([]));
      await (expect ? expect(program([])).rejects.toThrow() : assert.rejects(async () => void (await program([]))));
    });
    for (const first of [program, PROGRAMS.buggyLoses]) {
      define(`${first.name} and ${program.name} caught`, async () => {
        for (const each of [first, program]) {
          try {
            await each([]);
          } catch (error) {
            assert.ok(error.message);
          }
        }
      });
    }
  }
  for (const [name, examine] of Object.entries(EXAMINATIONS)) define(`${name} examined`, examine.bind(null, expect));
  const available = (checks) => Object.entries(checks).filter(([, check]) => expect || check.length === 1);
  for (const [name, check] of available(ERROR_CHECKS)) {
    define(`${name} of the error`, async () => check(await deny().catch((error) => error), expect));
  }
  for (const [name, check] of available(REJECTIONS)) {
    // Only the waits of the test's own function count, so the check must not have a wrapper.
    define(`${name} of the rejection`, check.bind(null, deny, expect));
  }
  define('buggyLoses returned', () => PROGRAMS.buggyLoses([]));
  // The framework calls this function too, but it is not a test.
  const swallow = async () => void (await encrypt().catch(() => {}));
  define('buggyLoses in a spy', async () => void (await spy(swallow)()));
  define('buggyLoses detached', () => new Promise((end) => setImmediate(() => encrypt().catch(() => end()))));
  const request = "new (require('@aws-sdk/client-kms').KMS)({ maxAttempts: 1 }).createKey({})";
  for (const [name, code] of Object.entries({ correct: request, buggy: `${request}.catch(() => {})` })) {
    define(`${name} child`, () => {
      const printed = execFileSync(process.execPath, ['--eval', `${code}.then((key) => key && console.log('key'))`]);
      execFileSync('grep', ['key'], { input: printed });
    });
  }
  define('buggyLeaks violates', async () => {
    const rows = [];
    cluster.invariant(async () => (await encrypt()) && !rows.includes(CARD));
    await PROGRAMS.buggyLeaks(rows);
  });
  define('correct group', () => Promise.any([encrypt(), encrypt()]));
  define('buggy group', () => Promise.any([encrypt(), Promise.reject(new Error('a row is lost'))]));
  define('correct derived and caught', async () => {
    await encrypt().then(String).catch(() => {});
    await encrypt().then(String).catch(() => {});
  });
  define('correct unanswered', () => new KMS({ maxAttempts: 1, endpoint: 'http://127.0.0.1:2' }).listKeys({}));
  define('correct inverted', async () => void (await deny()), failingTest);
  // Only node:test has no `expect`, and lets a test mark itself.
  if (!expect) define('correct marked as inverted', async (context) => context.todo() ?? (await deny()));
  const cleanUps = [];
  afterEach(() => cleanUps.pop()?.());
  define('correct clean-up', () => encrypt().catch(() => {}).then(() => void cleanUps.push(encrypt)));
  if (isSelected('correct nested')) {
    describe('correct', () => {
      const inner = useCluster();
      test('nested', async () => {
        inner.invariant(() => true);
        await encrypt();
      });
    });
  }
  if (retriedTest) define('buggy retried', () => encrypt(), retriedTest);
}

module.exports = { verdicts };
