// Imports and deletes key material. The page wraps the material, so it never leaves the browser in plaintext.

import { Variable, aws, awsOptions } from './commands.js';
import { afterReading, openDialog, openKmsDialog, unchanged } from './dialog.js';
import { h, setText } from './dom.js';
import { many } from './format.js';
import { listedKey } from './key-details.js';
import { RequestError, kms, requestError } from './server.js';
import { field } from './widgets.js';

/** @import { Subject } from './actions.js' */

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

const inBase64 = (/** @type {ArrayBuffer | Bytes} */ bytes) => {
  const all = new Uint8Array(bytes);
  // A long list of arguments is more than some browsers take.
  return btoa(Array.from(all, (byte) => String.fromCharCode(byte)).join(''));
};
const fromBase64 = (/** @type {string} */ text) => Uint8Array.from(atob(text), (character) => character.charCodeAt(0));

/** @param {...Bytes} parts */
function joined(...parts) {
  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

/**
 * AES Key Wrap with Padding, as RFC 5649 has it, of more than 8 bytes. Browsers have the one without padding alone
 * (RFC 3394), which takes no private key whose length is not a multiple of 8. They encrypt each block here.
 * @param {CryptoKey} key for AES-CBC
 * @param {Bytes} plain
 */
async function wrapPadded(key, plain) {
  const iv = new Uint8Array(16);
  const parts = Math.ceil(plain.length / 8);
  const wrapped = new Uint8Array(8 + parts * 8);
  wrapped.set([0xa6, 0x59, 0x59, 0xa6]);
  new DataView(wrapped.buffer).setUint32(4, plain.length);
  wrapped.set(plain, 8);
  const block = new Uint8Array(16);
  for (let step = 1; step <= 6 * parts; step += 1) {
    const at = 8 * (((step - 1) % parts) + 1);
    block.set(wrapped.subarray(0, 8));
    block.set(wrapped.subarray(at, at + 8), 8);
    // The first block of CBC after a vector of zeros is the block by itself.
    const sealed = new Uint8Array(await crypto.subtle.encrypt({ name: 'AES-CBC', iv }, key, block), 0, 16);
    wrapped.set(sealed.subarray(0, 8));
    const view = new DataView(wrapped.buffer);
    view.setUint32(4, (view.getUint32(4) ^ step) >>> 0);
    wrapped.set(sealed.subarray(8), at);
  }
  return wrapped;
}

/**
 * Wraps material for the service's public key.
 * @param {string} publicKey in base64
 * @param {Bytes} plain
 * @param {boolean} isPair private keys are too long for RSA alone
 */
async function wrap(publicKey, plain, isPair) {
  const rsa = await crypto.subtle.importKey('spki', fromBase64(publicKey), { name: 'RSA-OAEP', hash: 'SHA-256' }, false, ['encrypt']);
  const seal = async (/** @type {Bytes} */ bytes) => new Uint8Array(await crypto.subtle.encrypt('RSA-OAEP', rsa, bytes));
  if (!isPair) return seal(plain);
  const bytes = crypto.getRandomValues(new Uint8Array(32));
  const key = await crypto.subtle.importKey('raw', bytes, 'AES-CBC', false, ['encrypt']);
  return joined(await seal(bytes), await wrapPadded(key, plain));
}

/** The bytes of a secret that is made here; private keys may have others. @type {Record<string, number>} */
const SECRETS = { SYMMETRIC_DEFAULT: 32, HMAC_224: 28, HMAC_256: 32, HMAC_384: 48, HMAC_512: 64 };

/** @param {string} spec @param {string} region @returns {number | undefined} */
const secretSize = (spec, region) => (spec === 'SYMMETRIC_DEFAULT' && region.startsWith('cn-') ? 16 : SECRETS[spec]);

const CURVES = /** @type {Record<string, string>} */ ({ ECC_NIST_P256: 'P-256', ECC_NIST_P384: 'P-384', ECC_NIST_P521: 'P-521' });

/**
 * New material of a kind, if browsers make it.
 * @param {string} spec
 * @param {string} region
 * @returns {(() => Promise<Bytes>) | undefined}
 */
function maker(spec, region) {
  const secret = secretSize(spec, region);
  if (secret) return async () => crypto.getRandomValues(new Uint8Array(secret));
  const modulusLength = Number(/^RSA_(\d+)$/.exec(spec)?.[1]);
  if (!modulusLength && !CURVES[spec]) return undefined;
  const kind = modulusLength ? { name: 'RSA-PSS', modulusLength, publicExponent: new Uint8Array([1, 0, 1]), hash: 'SHA-256' }
    : { name: 'ECDSA', namedCurve: CURVES[spec] };
  return async () => {
    const pair = /** @type {CryptoKeyPair} */ (await crypto.subtle.generateKey(kind, true, ['sign', 'verify']));
    return new Uint8Array(await crypto.subtle.exportKey('pkcs8', pair.privateKey));
  };
}

/**
 * Decodes material that is given as text: in base64, or as a private key in PEM.
 * @param {string} text
 */
function decode(text) {
  const digits = text.replace(/-----(BEGIN|END) PRIVATE KEY-----/g, '').replace(/\s/g, '');
  // Hexadecimal digits are also valid base64, for other bytes.
  if (/^(0x)?([0-9a-f]{2}){16,}$/i.test(digits)) {
    throw new RequestError('The key material must be base64, but this looks like hexadecimal. Convert it with “xxd -r -p | base64”.');
  }
  try {
    return fromBase64(digits);
  } catch {
    throw new RequestError('The key material must be base64, or a PEM file that starts with BEGIN PRIVATE KEY.');
  }
}

/**
 * Throws unless material has a size that a key accepts.
 * @param {Bytes} bytes
 * @param {string} spec
 * @param {string} region
 */
function checkSize({ length }, spec, region) {
  const [needed, isMinimum] = [secretSize(spec, region), spec.startsWith('HMAC')];
  if (!needed || (isMinimum ? length >= needed : length === needed)) return;
  throw new RequestError(`A key of type ${spec} needs ${isMinimum ? 'at least ' : ''}${needed} bytes, but the material has ${many(length, 'byte')}.`);
}

/** Returns a text file's content. Windows PowerShell writes UTF-16, with a byte order mark. @param {Bytes} bytes */
const textOf = (bytes) => new TextDecoder(bytes[0] === 0xff && bytes[1] === 0xfe ? 'utf-16le' : 'utf-8').decode(bytes);

/**
 * Returns the fields that take material as text or from a file, and a function that returns its bytes. The user states
 * a file's format, because the same letters and digits can be either the material or its base64.
 * @param {string} spec
 * @param {string} region
 */
function materialFields(spec, region) {
  const isPair = !(spec in SECRETS);
  const text = h(isPair ? 'textarea' : 'input', { required: true, class: 'code', spellcheck: false, autocomplete: 'off', ...(isPair && { rows: 5 }) });
  const file = h('input', { type: 'file' });
  const format = h('select', { disabled: true, required: true }, h('option', { value: '' }, 'Choose…'),
    h('option', { value: 'raw' }, isPair ? 'Raw bytes (DER)' : 'Raw bytes'), h('option', { value: 'base64' }, isPair ? 'Base64 or PEM' : 'Base64'));
  const size = h('p', { class: 'size', role: 'status' });
  /** The content of the chosen file. @type {Bytes | undefined} */
  let content;

  const bytes = () => (!content ? decode(text.value) : format.value === 'raw' ? content : decode(textOf(content)));
  const showSize = () => {
    try {
      const isGiven = content ? format.value : text.value;
      setText(size, isGiven ? `The material has ${many(bytes().length, 'byte')}.` : '');
    } catch (error) {
      setText(size, requestError(error).message);
    }
  };
  /** Makes a file's content the source of the material, or else the text. @param {Bytes} [chosen] */
  const use = (chosen) => {
    content = chosen;
    (content ? text : file).value = format.value = '';
    [text.required, format.disabled] = [!content, !content];
    showSize();
  };
  text.addEventListener('input', () => use());
  format.addEventListener('input', showSize);
  file.addEventListener('change', async () => use(file.files?.[0] && new Uint8Array(await file.files[0].arrayBuffer())));

  const make = maker(spec, region);
  const generate = h('button', {
    type: 'button', hidden: !make,
    onclick: async () => {
      // The primes of an RSA key take a while.
      Object.assign(generate, { disabled: true, textContent: 'Generating…' });
      text.value = make ? inBase64(await make()) : '';
      Object.assign(generate, { disabled: false, textContent: 'Generate' });
      use();
    },
  }, 'Generate');

  /** Returns the material, or throws if the key cannot accept it. */
  function read() {
    try {
      checkSize(bytes(), spec, region);
      return bytes();
    } catch (error) {
      throw new RequestError(`${requestError(error).message} Nothing was sent.`);
    }
  }

  const form = isPair ? 'A PKCS #8 private key, as PEM or as base64-encoded DER' : `${secretSize(spec, region)} bytes${spec.startsWith('HMAC') ? ' or more' : ''}, base64-encoded`;
  return {
    read,
    /** @param {boolean} isNew whether the key takes material that it has never had */
    offerGenerate: (isNew) => void (generate.hidden = !make || !isNew),
    elements: [
      h('div', { class: 'adding' }, field('Material', text, form), generate),
      h('div', { class: 'adding' }, field('Or from a file', file), field('File format', format)), size,
    ],
  };
}

/**
 * Returns a shell script that wraps the material in a file with OpenSSL 3, and imports it.
 * @param {string} region
 * @param {Record<string, string>} parameters the request of GetParametersForImport
 * @param {Record<string, any>} terms the other members of ImportKeyMaterial
 */
function importScript(region, parameters, terms) {
  const file = new Variable('MATERIAL_FILE').shell();
  const encrypt = 'openssl pkeyutl -encrypt -pubin -keyform DER -inkey "$d/public" -pkeyopt rsa_padding_mode:oaep -pkeyopt rsa_oaep_md:sha256 -pkeyopt rsa_mgf1_md:sha256';
  const wrapping = parameters.WrappingAlgorithm === 'RSAES_OAEP_SHA_256' ? [`${encrypt} -in ${file} -out "$d/wrapped"`] : [
    'openssl rand -out "$d/aes" 32',
    `${encrypt} -in "$d/aes" -out "$d/wrapped"`,
    `openssl enc -id-aes256-wrap-pad -iv A65959A6 -K "$(od -An -v -tx1 "$d/aes" | tr -d ' \\n')" -in ${file} >>"$d/wrapped"`,
  ];
  return `(${[
    'set -e; d=$(mktemp -d); trap \'rm -r "$d"\' EXIT',
    `${aws(region, `kms get-parameters-for-import ${awsOptions(parameters)} --query '[PublicKey,ImportToken]' --output text`)} >"$d/parameters"`,
    'cut -f1 "$d/parameters" | openssl base64 -d -A >"$d/public"',
    'cut -f2 "$d/parameters" | openssl base64 -d -A >"$d/token"',
    ...wrapping,
    aws(region, `kms import-key-material ${awsOptions(terms)} --encrypted-key-material "fileb://$d/wrapped" --import-token "fileb://$d/token"`),
  ].join('\n')})`;
}

/**
 * Imports key material.
 * @param {Subject} subject
 * @param {string} [named] the material that is given again
 */
export const importMaterial = (subject, named) => afterReading(async (signal) => {
  const { region, key: KeyId, metadata: { KeySpec: spec, KeyState: state } } = subject;
  const listed = await listedKey(subject, signal);
  const isPair = !(spec in SECRETS);
  const material = materialFields(spec, region);

  // A symmetric key can be rotated to new material; any other has one for good. A replica takes only its primary's.
  const isReplica = listed.multi_region === 'REPLICA';
  const canRotate = spec === 'SYMMETRIC_DEFAULT' && !named && !isReplica && state !== 'PendingImport';
  const offerGenerate = () => material.offerGenerate(kind ? kind.value === 'NEW_KEY_MATERIAL' : !isReplica && listed.materials === 0);
  const kind = canRotate ? h('select', { oninput: offerGenerate }, h('option', { value: 'NEW_KEY_MATERIAL' }, 'New material for the next rotation'),
    h('option', { value: 'EXISTING_KEY_MATERIAL' }, 'Existing material with a new expiration date')) : undefined;
  offerGenerate();

  const until = h('input', { type: 'datetime-local' });
  const terms = () => ({
    ...(until.value ? { ExpirationModel: 'KEY_MATERIAL_EXPIRES', ValidTo: Date.parse(`${until.value}Z`) / 1000 }
      : { ExpirationModel: 'KEY_MATERIAL_DOES_NOT_EXPIRE' }),
    ...(kind && { ImportType: kind.value }),
    ...(named && { KeyMaterialId: named }),
  });
  const parameters = { KeyId, WrappingAlgorithm: isPair ? 'RSA_AES_KEY_WRAP_SHA_256' : 'RSAES_OAEP_SHA_256', WrappingKeySpec: 'RSA_3072' };
  openDialog({
    title: 'Import key material', verb: 'Import',
    words: 'Keep a copy of the key material, because you cannot export it. If the material is lost, data encrypted with it cannot be decrypted.',
    body: [
      kind && field('Import type', kind), ...material.elements, field('Expires (UTC)', until, 'Leave empty for material that never expires'),
      h('small', null, 'The command below reads raw bytes from the file that MATERIAL_FILE names.'),
    ],
    command: () => importScript(region, parameters, { KeyId, ...terms() }),
    run: async (canceled) => {
      if (!crypto.subtle) throw new RequestError('The browser can wrap key material only on localhost or over HTTPS. Nothing was sent. Open the console through http://localhost.');
      const plain = material.read();
      const { PublicKey, ImportToken } = await kms(region, 'GetParametersForImport', parameters);
      const EncryptedKeyMaterial = inBase64(await wrap(PublicKey, plain, isPair).catch(() => {
        throw new RequestError(`The key material is too long for a key of type ${spec}. Nothing was imported.`);
      }));
      canceled.throwIfAborted();
      await kms(region, 'ImportKeyMaterial', { KeyId, ImportToken, EncryptedKeyMaterial, ...terms() });
      return `Key material imported: ${many(plain.length, 'byte')}`;
    },
  });
});

/**
 * Deletes imported material: the key's, or one of several.
 * @param {Subject} subject
 * @param {string} [KeyMaterialId]
 * @param {boolean} [isSpare] whether the material only waits for a rotation that has not started
 */
export function deleteMaterial({ region, key: KeyId, metadata }, KeyMaterialId, isSpare) {
  const current = async () => (await kms(region, 'DescribeKey', { KeyId })).KeyMetadata.CurrentKeyMaterialId;
  openKmsDialog({
    region, title: 'Delete the imported material', verb: 'Delete', danger: true, done: 'Key material deleted',
    words: isSpare ? 'This material has encrypted nothing, so the key’s state does not change. The next rotation needs another import.'
      : 'The key cannot be used until the same material is imported again.',
    operation: 'DeleteImportedKeyMaterial', input: () => ({ KeyId, ...(KeyMaterialId && { KeyMaterialId }) }),
    verify: KeyMaterialId ? undefined : unchanged('the current key material', metadata.CurrentKeyMaterialId, current, String),
  });
}
