// A form that encrypts and decrypts with a key. For a multi-Region key, it can use any Region of the family.

import { InputFile, kmsCommand } from './commands.js';
import { denialLink } from './denials.js';
import { afterReading, openModal } from './dialog.js';
import { fill, h } from './dom.js';
import { outages } from './faults.js';
import { many } from './format.js';
import { listedKey } from './key-details.js';
import { RequestError, kms, requestError } from './server.js';
import { unavailable } from './store.js';
import { pairs } from './whatif.js';
import { commandBox, field } from './widgets.js';

/** @import { Subject } from './actions.js' */

/** The last ciphertext and its settings, so that the user can inject a fault and return to decrypt. In memory only. */
let last = { id: '', ciphertext: '', context: '', algorithm: '' };

/** @param {string} text */
const toBase64 = (text) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));

/** Returns base64 data as text, or `undefined` if a text field would not hold the same bytes. @param {string} base64 */
function toText(base64) {
  const text = new TextDecoder().decode(Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)));
  return toBase64(text) === base64 && !/[^\P{Cc}\n\t]/u.test(text) ? text : undefined;
}

/** @param {Subject} subject */
export function encryptAndDecrypt({ region: own, metadata }) {
  const family = metadata.MultiRegionConfiguration;
  /** @type {{ Region: string, Arn: string }[]} */
  const members = family ? [family.PrimaryKey, ...(family.ReplicaKeys ?? [])] : [{ Region: own, Arn: metadata.Arn }];
  const isSymmetric = metadata.KeySpec === 'SYMMETRIC_DEFAULT';
  const saved = last.id === metadata.KeyId ? last : undefined;
  const select = (/** @type {string[]} */ names, chosen = '') => h('select', null, names.map((name) => h('option', { selected: name === chosen }, name)));
  const area = (/** @type {number} */ rows, value = '') => h('textarea', { rows, value, class: 'code', spellcheck: false, autocomplete: 'off' });
  const [region, format] = [select(members.map(({ Region }) => Region), own), select(['Text', 'Base64'])];
  const algorithm = select(metadata.EncryptionAlgorithms, saved?.algorithm);
  const [plaintext, context, ciphertext] = [area(4), area(2, saved?.context), area(4, saved?.ciphertext)];
  const [outcome, command] = [h('p', { role: 'status' }), h('div')];
  let running = new AbortController();

  /** Sends a request, and writes its result into the other field. @param {boolean} encrypts */
  async function send(encrypts) {
    running.abort();
    const { signal } = running = new AbortController();
    const [operation, input, output] = encrypts ? ['Encrypt', 'Plaintext', 'CiphertextBlob'] : ['Decrypt', 'CiphertextBlob', 'Plaintext'];
    const [source, target] = encrypts ? [plaintext, ciphertext] : [ciphertext, plaintext];
    const name = region.value;
    fill(outcome, `Waiting for ${name}…`);
    fill(command);
    try {
      if (!source.value) throw new RequestError(`Enter a ${encrypts ? 'plaintext' : 'ciphertext'} first.`);
      target.value = '';
      const given = pairs(context.value);
      const settings = {
        KeyId: members.find(({ Region }) => Region === name)?.Arn,
        ...(!isSymmetric && { EncryptionAlgorithm: algorithm.value }), ...(given.length && { EncryptionContext: Object.fromEntries(given) }),
      };
      const [from, to] = encrypts ? ['plaintext', 'ciphertext'] : ['ciphertext', 'decrypted'];
      fill(command, commandBox(kmsCommand({ region: name, operation, input: { ...settings, [input]: new InputFile(from) }, write: [output, to] })));
      const down = unavailable(name);
      if (down) throw down;
      const data = encrypts && format.value === 'Text' ? toBase64(source.value) : source.value.replace(/\s/g, '');
      const result = (await kms(name, operation, { ...settings, [input]: data }, signal))[output];
      const text = encrypts ? undefined : toText(result);
      target.value = text ?? result;
      if (!encrypts) format.value = text === undefined ? 'Base64' : 'Text';
      last = { id: metadata.KeyId, ciphertext: ciphertext.value, context: context.value, algorithm: algorithm.value };
      fill(outcome, h('span', { class: 'good' }, `${operation}ed ${many(atob(encrypts ? data : result).length, 'byte')} in ${name}`));
    } catch (thrown) {
      if (signal.aborted) return;
      const error = requestError(thrown);
      const { code, message } = error;
      fill(outcome, h('span', { class: 'trouble' }, outages().includes(name) && source.value && `${name} has an injected outage. `,
        /^[A-Z]/.test(code) && code !== message && `${code}: `, message, denialLink(error),
        code === 'InvalidCiphertextException' && ` (check the ciphertext and the ${isSymmetric ? 'encryption context' : 'algorithm'})`));
    }
  }

  const button = (/** @type {string} */ label, /** @type {() => unknown} */ onclick, kind = 'main') => h('button', { type: 'button', class: kind, onclick }, label);
  const dialog = openModal({ 'aria-label': 'Encrypt and decrypt', class: 'large' }, h('form', null,
    h('h2', null, 'Encrypt and decrypt'),
    h('p', { class: 'soft' }, 'Key policies and injected faults apply to these requests, as they do to an application’s.'),
    h('div', { class: 'adding' }, members.length > 1 && field('Region', region), !isSymmetric && field('Algorithm', algorithm), field('Format', format)),
    h('div', { class: 'adding' }, field('Plaintext', plaintext), field('Ciphertext', ciphertext, 'Base64')),
    isSymmetric && field('Encryption context', context, 'Optional. One name=value pair per line. Decrypt needs the same pairs as Encrypt'), command,
    h('footer', null, outcome, h('div', { class: 'end' }, button('Close', () => dialog.close(), ''), button('Encrypt', () => send(true)), button('Decrypt', () => send(false))))));
  dialog.addEventListener('close', () => running.abort());
  (saved ? ciphertext : plaintext).focus();
}

/**
 * Opens the form for an identity that may not call DescribeKey, as is usual for an application's role. The key's
 * properties then come from the key list.
 * @param {Subject} subject
 */
export const encryptWithoutMetadata = ({ region, key: arn }) => afterReading(async (signal) => {
  const key = await listedKey({ region, key: arn }, signal);
  if (key.usage !== 'ENCRYPT_DECRYPT') throw new RequestError(`${arn} is not a key for encryption.`);
  const members = key.family?.members.map((/** @type {any} */ member) => ({ Region: member.region, Arn: arn.replace(region, member.region) }));
  const metadata = {
    KeyId: key.id, Arn: arn, KeySpec: key.spec,
    EncryptionAlgorithms: key.spec === 'SM2' ? ['SM2PKE'] : ['RSAES_OAEP_SHA_1', 'RSAES_OAEP_SHA_256'],
    MultiRegionConfiguration: members && { PrimaryKey: members[0], ReplicaKeys: members.slice(1) },
  };
  encryptAndDecrypt({ region, key: arn, metadata });
});
