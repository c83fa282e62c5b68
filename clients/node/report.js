/** The report that is printed after a failed test. */
'use strict';

const { request } = require('./control.js');

/** How many of the most recent calls to show. Repeated calls count as one. */
const CALLS_SHOWN = 50;

/** The timeout of each query, in milliseconds. It is shorter than the default timeout of a Jest hook. */
const QUERY_LIMIT = 4000;

/**
 * Returns what the cluster knows about the cause of a failed test. A dead cluster knows nothing.
 * @param {string} endpoint
 * @param {number[]} faults The numbers of the faults that were active when the test failed, but have ended since.
 * @returns {Promise<string[]>}
 */
async function diagnose(endpoint, faults) {
  const options = { body: faults.length > 0 ? { faults } : {}, timeout: QUERY_LIMIT };
  const { causes = [] } = await request(endpoint, 'POST', 'diagnosis', options).catch(() => ({}));
  return causes;
}

/**
 * Returns the causes, the cluster's recent calls, its faults and the end of its output. A failed query is reported in
 * the text.
 * @param {string} endpoint
 * @param {object} parts
 * @param {string[] | Promise<string[]>} parts.causes
 * @param {string[]} parts.endedFaults Descriptions of the faults whose scopes have ended.
 * @param {string} parts.output
 * @param {string | undefined} parts.project The path of the project file.
 * @param {boolean} parts.isDetailed Whether to show the messages of failed calls, and collapse repeated calls.
 */
async function report(endpoint, { causes: diagnosis, endedFaults, output, project, isDetailed }) {
  const query = (/** @type {string} */ path) => request(endpoint, 'GET', path, { timeout: QUERY_LIMIT });
  const unknown = (/** @type {Error} */ error) => [`unknown: ${error.message}`];
  const log = query('calls');
  const [causes, { other_failures: others = [], missed_waits: missedWaits = [] }, calls, faults] = await Promise.all([
    diagnosis,
    log.catch(() => ({})),
    log.then((body) => callLines(body, isDetailed), unknown),
    query('faults').then(faultLines, unknown),
  ]);
  const isNew = (/** @type {string} */ line) => !causes.includes(line);

  const sections = [];
  if (causes.length > 0) sections.push(section('Likely causes', causes));
  if (others.some(isNew)) sections.push(section('Failed requests to other services', others.filter(isNew)));
  sections.push(section('KMS calls', [...missedWaits.filter(isNew), ...calls]), section('Active faults', faults));
  if (endedFaults.length > 0) sections.push(section('Faults of scopes that have ended', endedFaults));
  if (project && !output.includes(project)) sections.push(section('Project file', [project]));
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

/**
 * @param {{ calls: any[], dropped: number }} body
 * @param {boolean} isDetailed
 */
function callLines({ calls, dropped }, isDetailed) {
  const shown = (isDetailed ? runsOfEqualCalls(calls) : calls.map((call) => [call])).slice(-CALLS_SHOWN);
  const lines = shown.map((run) => callLine(run, isDetailed));

  const omitted = dropped + calls.length - shown.flat().length;
  if (omitted > 0) lines.unshift(`(${omitted} earlier calls omitted)`);
  return lines;
}

/**
 * Groups the consecutive calls that differ only in their number.
 * @param {any[]} calls
 */
function runsOfEqualCalls(calls) {
  /** @type {any[][]} */
  const runs = [];
  let previous;
  for (const call of calls) {
    const content = JSON.stringify({ ...call, number: undefined });
    if (content !== previous) runs.push([]);
    runs[runs.length - 1].push(call);
    previous = content;
  }
  return runs;
}

/**
 * @param {any[]} run Equal calls.
 * @param {boolean} isDetailed
 */
function callLine(run, isDetailed) {
  const { number, region, operation, key, status, error, message, fault, undeclared_role: role, decision } = run[0];
  const outcome = status === null ? 'no response' : `${status} ${error ?? ''}`.trim();
  const remarks = [
    fault !== null && `fault ${fault}`,
    role && `undeclared role ${role}`,
    isDetailed && run[0].client_kept_waiting && 'the client kept waiting',
    run.length > 1 && `${run.length} times, until call ${run.at(-1).number}`,
  ];

  const suffix = remarks.map((remark) => (remark ? ` (${remark})` : '')).join('');
  const line = `${number}. ${region} ${operation}${key ? ` ${key}` : ''}: ${outcome}${suffix}`;
  return [line, ...(isDetailed && message ? [message] : []), ...(decision?.summary ?? [])].join('\n       ');
}

/** @param {{ faults: any[], nodes: any[] }} body */
function faultLines({ faults, nodes }) {
  return [
    ...faults.map((fault) => `fault ${fault.number}, ${fault.holder}: ${fault.description}; ${fault.effects}`),
    ...nodes.filter(({ running }) => !running).map(({ node, process }) => `${node}: ${process}`),
  ];
}

module.exports = { diagnose, report };
