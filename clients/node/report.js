/** The report that is printed after a failed test. */
'use strict';

const { request } = require('./control.js');

/** How many of the most recent calls to show. */
const CALLS_SHOWN = 50;

/** The timeout of each query, in milliseconds. It is shorter than the default timeout of a Jest hook. */
const QUERY_LIMIT = 4000;

/**
 * Returns the cluster's recent calls, its faults and the end of its output. A failed query is reported in the text.
 * @param {string} endpoint
 * @param {string[]} endedFaults Descriptions of the faults whose scopes have ended.
 * @param {string} output
 */
async function report(endpoint, endedFaults, output) {
  const query = (/** @type {string} */ path) => request(endpoint, 'GET', path, { timeout: QUERY_LIMIT });
  const unknown = (/** @type {Error} */ error) => [`unknown: ${error.message}`];
  const log = query('calls');
  const [others, calls, faults] = await Promise.all([
    log.then((body) => body.other_failures).catch(() => undefined),
    log.then(callLines, unknown),
    query('faults').then(faultLines, unknown),
  ]);

  const sections = [section('KMS calls', calls), section('Active faults', faults)];
  if (others) sections.unshift(section('Failed requests to other services', others));
  if (endedFaults.length > 0) sections.push(section('Faults of scopes that have ended', endedFaults));
  if (output) sections.push(`The cluster's output ends with:\n${output}\n`);
  return sections.join('');
}

/**
 * @param {string} title
 * @param {string[]} lines
 */
function section(title, lines) {
  if (lines.length === 0) return `${title}: none\n`;
  return `${title}:\n${lines.map((line) => `  ${line}\n`).join('')}`;
}

/** @param {{ calls: any[], dropped: number, missed_waits?: string[] }} body */
function callLines({ calls, dropped, missed_waits: missedWaits = [] }) {
  const lines = calls.slice(-CALLS_SHOWN).map((call) => {
    const { number, region, operation, key, status, error, fault, undeclared_role: role } = call;
    const outcome = status === null ? 'no response' : `${status} ${error ?? ''}`.trim();
    const cause = fault === null ? '' : ` (fault ${fault})`;
    const caller = role ? ` (undeclared role ${role})` : '';
    const line = `${number}. ${region} ${operation}${key ? ` ${key}` : ''}: ${outcome}${cause}${caller}`;
    return [line, ...(call.decision?.summary ?? [])].join('\n       ');
  });
  const omitted = dropped + calls.length - lines.length;
  if (omitted > 0) lines.unshift(`(${omitted} earlier calls omitted)`);
  return [...missedWaits, ...lines];
}

/** @param {{ faults: any[], nodes: any[] }} body */
function faultLines({ faults, nodes }) {
  return [
    ...faults.map((fault) => `fault ${fault.number}, ${fault.holder}: ${fault.description}; ${fault.effects}`),
    ...nodes.filter(({ running }) => !running).map(({ node, process }) => `${node}: ${process}`),
  ];
}

module.exports = { report };
