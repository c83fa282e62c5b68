/** The assertion that a cluster's keys survive the loss of a Region. */
'use strict';

const assert = process.getBuiltinModule('node:assert');

const { request } = require('./control.js');
const { KeyrumError } = require('./errors.js');

const SELECTORS = ['keys', 'principals', 'operations', 'acceptKeys', 'acceptAliases', 'acceptPrincipals', 'acceptGaps'];
const OPTIONS = ['lose', 'to', ...SELECTORS, 'standby'];

const snakeCase = (/** @type {string} */ name) => name.replace(/[A-Z]/g, '_$&').toLowerCase();

/**
 * Runs the failover check, and fails with its report unless every use survives.
 * @param {string} endpoint
 * @param {import('./index.js').FailoverOptions} options
 */
async function assertFailover(endpoint, options) {
  if (typeof options !== 'object') throw new KeyrumError("assertFailover takes options, such as { lose: 'us-east-1' }");
  const unknown = Object.keys(options).find((name) => !OPTIONS.includes(name));
  if (unknown) throw new KeyrumError(`assertFailover has no option ${unknown}: use one of ${OPTIONS.join(', ')}`);
  const body = Object.fromEntries(Object.entries(options).map(([name, value]) => [snakeCase(name), value]));
  const { result, text } = await request(endpoint, 'POST', 'failover/check', { body });
  if (result !== 'ok') assert.fail(text.trimEnd());
}

module.exports = { assertFailover };
