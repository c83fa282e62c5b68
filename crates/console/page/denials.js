// Links a denied request to the What if page, which explains the denial.

import { h } from './dom.js';
import { address } from './route.js';

/** @import { RequestError } from './server.js' */

/** Request members that are evaluated, but never put into an address. */
const SECRETS = ['GrantToken', 'GrantTokens', 'Plaintext', 'Message', 'KeyStorePassword', 'XksProxyAuthenticationCredential', 'ImportToken', 'EncryptedKeyMaterial'];

/** @param {Record<string, any>} request */
export const withoutSecrets = (request) => Object.fromEntries(Object.entries(request).filter(([name]) => !SECRETS.includes(name)));

/** @param {Record<string, any>} request */
export const requestText = (request) => (Object.keys(request).length ? JSON.stringify(request) : '');

/**
 * Returns the address of the page that repeats a denied request. An empty principal stands for the chosen identity.
 * @param {string} region
 * @param {{ principal: string, operation: string, request: Record<string, any>, conditions: Record<string, string[]>, omitted: string[] }} question
 */
export function whatIfAddress(region, { principal, operation, request, conditions, omitted }) {
  const { KeyId: key = '', ...rest } = request;
  const context = Object.entries(rest.EncryptionContext ?? {});
  // A context that does not fit the form name=value stays in the JSON.
  const fitsLines = context.every(([name, value]) => /^[^=\r\n]+$/.test(name) && !/[\r\n]/.test(value));
  if (fitsLines) delete rest.EncryptionContext;
  return address(['what-if', region, principal, operation, key], {
    context: fitsLines ? context.map((pair) => pair.join('=')).join('\n') : '',
    conditions: Object.entries(conditions).flatMap(([name, values]) => values.map((value) => `${name}=${value}`)).join('\n'),
    request: requestText(rest), omitted: omitted.join(', '),
  });
}

/**
 * Returns the link that follows an error's message, if the error is a denial of one of the page's own requests.
 * @param {RequestError} error
 */
export function denialLink({ code, call }) {
  if (code !== 'AccessDeniedException' || !call) return null;
  const question = { principal: '', operation: call.operation, request: withoutSecrets(call.input), conditions: {}, omitted: [] };
  return h('span', null, ' ', h('a', { href: whatIfAddress(call.region, question) }, 'Explain the denial'));
}
