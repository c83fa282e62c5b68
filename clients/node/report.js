/** The report that is printed after a failed test. The cluster words it. */
'use strict';

const { request } = require('./control.js');
const { requestIds } = require('./request-ids.js');

/** @typedef {{ title: string, lines: string[] }} Section */

/** The timeout of the query, in milliseconds. It is shorter than the default timeout of a Jest hook. */
const QUERY_LIMIT = 4000;

/**
 * Returns the cluster's sections about a failed test. A failed query is reported in a section.
 * @param {string} endpoint
 * @param {unknown[]} errors The test's errors.
 * @param {number[]} faults The numbers of the faults that were active when the test failed, but have ended since.
 * @returns {Promise<Section[]>}
 */
async function diagnose(endpoint, errors, faults) {
  const body = { faults, request_ids: requestIds(errors) };
  try {
    return (await request(endpoint, 'POST', 'diagnosis', { body, timeout: QUERY_LIMIT })).sections;
  } catch (/** @type {any} */ error) {
    return [{ title: 'calls', lines: [`The calls and faults are not available: ${error.message}`] }];
  }
}

/**
 * Returns the text of the sections that have lines.
 * @param {Section[]} sections
 */
function format(sections) {
  const shown = sections.filter(({ lines }) => lines.length > 0);
  return shown.map(({ title, lines }) => `keyrum ${title}:\n${lines.map((line) => `  ${line}\n`).join('')}`).join('');
}

module.exports = { diagnose, format };
