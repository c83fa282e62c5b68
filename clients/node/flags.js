/** Reads and rewrites the flags of `keyrum dev`. */
'use strict';

const { randomUUID } = process.getBuiltinModule('node:crypto');
const path = process.getBuiltinModule('node:path');

/**
 * Returns the value of a flag that is written as `--name VALUE` or `--name=VALUE`, and the other flags.
 * @param {string[]} flags
 * @param {string} name
 * @returns {{ value: string | undefined, others: string[] }}
 */
function extract(flags, name) {
  const others = [...flags];
  const index = flags.findIndex((flag) => flag === name || flag.startsWith(`${name}=`));
  if (index < 0) return { value: undefined, others };
  const [flag] = others.splice(index, 1);
  return { value: flag === name ? others.splice(index, 1)[0] : flag.slice(name.length + 1), others };
}

/**
 * Returns the directory in `--audit` or KEYRUM_AUDIT.
 * @param {string[]} flags
 */
function auditDirectory(flags) {
  return extract(flags, '--audit').value || process.env.KEYRUM_AUDIT || undefined;
}

/**
 * Returns the flags with a unique subdirectory as the audit directory, because two clusters cannot share audit files.
 * @param {string[]} flags
 */
function withOwnAuditDirectory(flags) {
  const directory = auditDirectory(flags);
  // Keyrum reports a flag that lacks its value.
  if (!directory || directory.startsWith('-')) return flags;
  const own = path.join(directory, `cluster-${process.pid}-${randomUUID().slice(0, 8)}`);
  return ['--audit', own, ...extract(flags, '--audit').others];
}

/**
 * Returns whether the cluster can start with keys that a reset does not recreate.
 * @param {string[]} flags
 */
function startsWithUnseededKeys(flags) {
  return Boolean(extract(flags, '--data').value || extract(flags, '--init').value || process.env.KEYRUM_INIT);
}

/**
 * Returns whether the cluster passes the requests of other AWS services to another emulator.
 * @param {string[]} flags
 */
function hasUpstream(flags) {
  return Boolean(extract(flags, '--forward').value || process.env.KEYRUM_FORWARD);
}

/**
 * Returns the role in `--role` or KEYRUM_ROLE, which the package applies itself, and the other flags.
 * @param {string[]} flags
 */
function extractRole(flags) {
  const named = extract(flags, '--role');
  const source = extract(named.others, '--role-source-arn');
  const role = named.value ?? (process.env.KEYRUM_ROLE || undefined);
  const sourceArn = source.value ?? (process.env.KEYRUM_ROLE_SOURCE_ARN || undefined);
  // Keyrum reports a flag that lacks its value.
  return { role, sourceArn, others: role === undefined ? flags : source.others };
}

/**
 * Returns the flags that configure the cluster of these options. `keyrum dev` reads the others from keyrum.toml.
 * @param {import('./index.js').Options} options
 */
function devFlags({ regions = [], nodes = 1, seedFiles = [], seedParameters = {}, enforceIam, flags = [] }) {
  const all = ['--nodes', String(nodes)];
  if (regions.length > 0) all.push('--regions', regions.join(','));
  all.push(...[seedFiles].flat().map((file) => `--seed-file=${file}`));
  all.push(...Object.entries(seedParameters).map(([name, value]) => `--seed-parameter=${name}=${value}`));
  if (!extract(flags, '--data').value) all.push('--ephemeral');
  if (enforceIam !== undefined) all.push(`--enforce-iam=${Boolean(enforceIam)}`);
  return [...all, ...extractRole(flags).others];
}

/**
 * Returns whether the flags turn IAM enforcement on.
 * @param {string[]} flags
 */
function enforcesIam(flags) {
  const last = flags.findLast((flag) => flag.split('=')[0] === '--enforce-iam');
  return /^--enforce-iam(=(true|1|yes|on))?$/i.test(last ?? '');
}

module.exports = {
  auditDirectory,
  devFlags,
  enforcesIam,
  extractRole,
  hasUpstream,
  startsWithUnseededKeys,
  withOwnAuditDirectory,
};
