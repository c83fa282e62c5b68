// Key policies: a statement in words, and the policy that the AWS console writes for a new key.

import { h } from './dom.js';
import { partition } from './regions.js';
import { copyButton } from './widgets.js';

/** The pattern of an IAM user's, a role's or a session's ARN. */
export const PRINCIPAL = 'arn:aws[a-z\\-]*:(iam|sts)::[0-9]{12}:.+';

/** Returns why a policy is not JSON, or an empty string. @param {string} text */
export function jsonError(text) {
  try {
    JSON.parse(text);
    return '';
  } catch (error) {
    return `The policy is not valid JSON: ${/** @type {Error} */ (error).message}`;
  }
}

/** @param {any} value @returns {any[]} */
const list = (value) => (value === undefined ? [] : Array.isArray(value) ? value : [value]);

/** @param {string} principal */
function who(principal) {
  if (principal === '*') return 'everyone';
  const [, , , , account, name] = principal.split(':');
  const whole = /^\d{12}$/.test(principal) ? principal : name === 'root' ? account : undefined;
  // The account's own policies say who of it.
  if (whole) return `account ${whole}`;
  return name ? `${name} in account ${account}` : principal;
}

/** How conditions read; the others by their own names. */
const OPERATORS = /** @type {Record<string, string>} */ ({
  Bool: 'is', StringEquals: 'is', ArnEquals: 'is', NumericEquals: 'is', StringNotEquals: 'is not', StringLike: 'is like', ArnLike: 'is like',
  StringNotLike: 'is not like', IpAddress: 'is in', NotIpAddress: 'is not in',
});

/**
 * What a statement says.
 * @param {any} statement
 * @returns {{ sid: string, allows: boolean, who: string, what: string, when: string }}
 */
export function inWords(statement) {
  const named = statement.Principal ?? statement.NotPrincipal;
  const people = named === '*' ? ['everyone'] : Object.entries(named ?? {}).flatMap(([kind, names]) => (
    list(names).map((name) => (kind === 'AWS' ? who(String(name)) : String(name)))));
  const actions = list(statement.Action ?? statement.NotAction).map((action) => String(action).replace(/^kms:/, ''));
  const every = actions.includes('*') ? 'all actions' : actions.join(', ');
  const conditions = Object.entries(statement.Condition ?? {}).flatMap(([operator, keys]) => (
    Object.entries(/** @type {object} */ (keys)).map(([key, values]) => `${key} ${OPERATORS[operator] ?? operator} ${list(values).join(' or ')}`)));
  return {
    sid: String(statement.Sid ?? ''),
    allows: statement.Effect === 'Allow',
    who: `${statement.NotPrincipal ? 'everyone except ' : ''}${people.join(', ') || 'nobody'}`,
    what: `${statement.NotAction ? 'all actions except ' : ''}${every || 'no actions'}`,
    when: conditions.join(' and '),
  };
}

/** Returns a policy's statements in words, and its text. @param {string} text */
export const policyInWords = (text) => [
  h('ul', { class: 'statements' }, (jsonError(text) ? [] : list(JSON.parse(text).Statement)).map((statement) => {
    const { sid, allows, who: principals, what, when } = inWords(statement);
    return h('li', { class: allows ? 'allows' : 'denies' }, sid ? h('b', null, sid) : null,
      h('p', null, allows ? 'Allows ' : 'Denies ', h('em', null, principals), ': ', what, when ? h('span', { class: 'soft' }, ` if ${when}`) : null));
  })),
  h('details', null, h('summary', null, 'Policy JSON'), h('pre', null, text), copyButton('the policy', () => text)),
];

/** What users of a key may do. Source: AWS KMS Developer Guide, "Default key policy". */
const USES = /** @type {Record<string, string[]>} */ ({
  'symmetric ENCRYPT_DECRYPT': ['kms:Encrypt', 'kms:Decrypt', 'kms:ReEncrypt*', 'kms:GenerateDataKey*', 'kms:DescribeKey'],
  'asymmetric ENCRYPT_DECRYPT': ['kms:Encrypt', 'kms:Decrypt', 'kms:ReEncrypt*', 'kms:DescribeKey', 'kms:GetPublicKey'],
  'asymmetric SIGN_VERIFY': ['kms:DescribeKey', 'kms:GetPublicKey', 'kms:Sign', 'kms:Verify'],
  'asymmetric KEY_AGREEMENT': ['kms:DescribeKey', 'kms:GetPublicKey', 'kms:DeriveSharedSecret'],
  'asymmetric ENCAPSULATE_DECAPSULATE': ['kms:DescribeKey', 'kms:GetPublicKey', 'kms:Encapsulate', 'kms:Decapsulate'],
  'symmetric GENERATE_VERIFY_MAC': ['kms:DescribeKey', 'kms:GenerateMac', 'kms:VerifyMac'],
});

const ADMINISTRATION = [
  'kms:Create*', 'kms:Describe*', 'kms:Enable*', 'kms:List*', 'kms:Put*', 'kms:Update*', 'kms:Revoke*', 'kms:Disable*',
  'kms:Get*', 'kms:Delete*', 'kms:TagResource', 'kms:UntagResource',
];
const DELETION = ['kms:ScheduleKeyDeletion', 'kms:CancelKeyDeletion'];

/**
 * The policy that the real console gives a new key, with its ids.
 * @param {{ region: string, account: string, type: string, usage: string, origin: string, multiRegion: boolean,
 *   administrators: string[], mayDelete: boolean, users: string[], accounts: string[] }} key
 */
export function consolePolicy(key) {
  const root = (/** @type {string} */ account) => `arn:${partition(key.region)}:iam::${account}:root`;
  const statement = (/** @type {string} */ Sid, /** @type {string[]} */ people, /** @type {string | string[]} */ Action) => ({
    Sid, Effect: 'Allow', Principal: { AWS: people.length === 1 ? people[0] : people }, Action, Resource: '*',
  });
  /** @type {object[]} */
  const Statement = [statement('Enable IAM User Permissions', [root(key.account)], 'kms:*')];
  if (key.administrators.length) {
    Statement.push(statement('Allow access for Key Administrators', key.administrators, [
      ...ADMINISTRATION, ...(key.mayDelete ? DELETION : []),
      ...(key.type === 'symmetric' && key.usage === 'ENCRYPT_DECRYPT' ? ['kms:RotateKeyOnDemand'] : []),
      ...(key.origin === 'EXTERNAL' ? ['kms:ImportKeyMaterial'] : []),
      ...(key.multiRegion ? ['kms:ReplicateKey', 'kms:UpdatePrimaryRegion'] : []),
    ]));
  }
  const users = [...key.users, ...key.accounts.map(root)];
  if (users.length) {
    Statement.push(statement('Allow use of the key', users, USES[`${key.type} ${key.usage}`]));
    if (key.usage !== 'GENERATE_VERIFY_MAC') {
      Statement.push({
        ...statement('Allow attachment of persistent resources', users, ['kms:CreateGrant', 'kms:ListGrants', 'kms:RevokeGrant']),
        Condition: { Bool: { 'kms:GrantIsForAWSResource': 'true' } },
      });
    }
  }
  return { Id: 'key-consolepolicy-3', Version: '2012-10-17', Statement };
}

/** Returns a text that is equal for statements that allow the same. @param {any} statement */
const permissions = ({ Effect, Action, Resource, Condition }) => JSON.stringify([Effect, list(Action).toSorted(), list(Resource), Condition]);

/**
 * Returns a policy that lets one more user or account use the key. The principal joins the statements that the AWS
 * console writes. If one is missing or was edited to allow something else, a new statement is added.
 * @param {string} text
 * @param {string} region
 * @param {any} metadata
 * @param {string} person an ARN, or the 12 digits of an account
 */
export function withUser(text, region, metadata, person) {
  const policy = JSON.parse(text);
  const made = consolePolicy({
    region, account: metadata.AWSAccountId, type: /^(SYMMETRIC|HMAC)_/.test(metadata.KeySpec) ? 'symmetric' : 'asymmetric', usage: metadata.KeyUsage,
    origin: metadata.Origin, multiRegion: false, administrators: [], mayDelete: true,
    users: /^\d{12}$/.test(person) ? [] : [person], accounts: /^\d{12}$/.test(person) ? [person] : [],
  });
  const own = list(policy.Statement);
  for (const statement of /** @type {any[]} */ (made.Statement.slice(1))) {
    const named = own.filter(({ Sid }) => String(Sid).startsWith(statement.Sid));
    const same = named.find((other) => other.Principal?.AWS && permissions(other) === permissions(statement));
    if (!same) {
      let Sid = statement.Sid;
      for (let nth = 2; named.some((other) => other.Sid === Sid); nth += 1) Sid = `${statement.Sid} ${nth}`;
      own.push({ ...statement, Sid });
    } else if (!list(same.Principal.AWS).includes(statement.Principal.AWS)) {
      same.Principal.AWS = [...list(same.Principal.AWS), statement.Principal.AWS];
    }
  }
  return JSON.stringify({ ...policy, Statement: own }, null, 2);
}
