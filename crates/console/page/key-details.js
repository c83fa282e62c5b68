// Reads and renders the details of a key that its page, its dialogs and its past states share.

import { h } from './dom.js';
import { date } from './format.js';
import { RequestError, show } from './server.js';

/**
 * Returns a key's row of the key list, which has the facts that the KMS API does not report.
 * @param {{ region: string, key: string }} subject `key` is the key's ARN
 * @param {AbortSignal} signal
 */
export async function listedKey({ region, key: arn }, signal) {
  const [account, id] = [arn.split(':')[4], arn.split('/')[1]];
  const { keys } = await show('keys', { region, ids: id }, signal);
  const key = keys.find((/** @type {any} */ listed) => listed.account === account);
  if (!key) throw new RequestError(`${arn} does not exist.`, 'NotFoundException');
  return key;
}

/** @param {any} status a response of GetKeyRotationStatus */
export const rotationInWords = (status) => (status.KeyRotationEnabled
  ? `Every ${status.RotationPeriodInDays} days, next on ${date(status.NextRotationDate)}` : 'Automatic rotation is disabled');

/** @param {any} tag */
export const tagInWords = ({ TagKey, TagValue }) => h('span', null, h('b', null, TagKey), ` ${TagValue}`);

/** The wording of each grant constraint. @type {Record<string, string>} */
const CONSTRAINTS = { EncryptionContextEquals: 'the encryption context is exactly', EncryptionContextSubset: 'the encryption context includes', SourceArn: 'the source ARN is' };

/** @param {any} grant @returns {string} */
export const grantName = (grant) => grant.Name || grant.GrantId.slice(0, 12);

/** @param {any} grant */
export function grantInWords(grant) {
  const constraints = Object.entries(grant.Constraints ?? {}).map(([name, value]) => (
    h('p', null, `Only if ${CONSTRAINTS[name] ?? name} `, h('code', null, typeof value === 'string' ? value : JSON.stringify(value)))));
  const retiring = grant.RetiringPrincipal ?? grant.RetiringServicePrincipal;
  return h('div', null,
    h('p', null, h('b', null, grantName(grant)), ` ${grant.GranteePrincipal ?? grant.GranteeServicePrincipal}: ${grant.Operations.join(', ')}`),
    constraints, retiring && h('small', null, `Can be retired by ${retiring}`), grant.CreationDate && h('small', null, `Created ${date(grant.CreationDate)}`));
}
