// Renders the parts of a key that both its page and its past states show.

import { h } from './dom.js';
import { date } from './format.js';

/** @param {any} status a response of GetKeyRotationStatus */
export const rotationInWords = (status) => (status.KeyRotationEnabled
  ? `Every ${status.RotationPeriodInDays} days, next on ${date(status.NextRotationDate)}` : 'Automatic rotation is disabled');

/** @param {any} tag */
export const tagInWords = ({ TagKey, TagValue }) => h('span', null, h('b', null, TagKey), ` ${TagValue}`);

/** The wording of each grant constraint. @type {Record<string, string>} */
const CONSTRAINTS = { EncryptionContextEquals: 'the encryption context is exactly', EncryptionContextSubset: 'the encryption context includes', SourceArn: 'the source ARN is' };

/** @param {any} grant */
export function grantInWords(grant) {
  const constraints = Object.entries(grant.Constraints ?? {}).map(([name, value]) => (
    h('p', null, `Only if ${CONSTRAINTS[name] ?? name} `, h('code', null, typeof value === 'string' ? value : JSON.stringify(value)))));
  const retiring = grant.RetiringPrincipal ?? grant.RetiringServicePrincipal;
  return h('div', null,
    h('p', null, h('b', null, grant.Name || grant.GrantId.slice(0, 12)), ` ${grant.GranteePrincipal ?? grant.GranteeServicePrincipal}: ${grant.Operations.join(', ')}`),
    constraints, retiring && h('small', null, `Can be retired by ${retiring}`), grant.CreationDate && h('small', null, `Created ${date(grant.CreationDate)}`));
}
