// Imports and deletes key material. The page wraps the material, so it never leaves the browser in plaintext.

import { Variable, aws, awsOptions } from './commands.js';
import { openDialog, openKmsDialog, unchanged } from './dialog.js';
import { h } from './dom.js';
import { many } from './format.js';
import { RequestError, kms } from './server.js';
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
 * Material as people have it: in base64, or a private key in PEM.
 * @param {string} text
 * @param {string} spec
 * @param {string} region
 */
function read(text, spec, region) {
  const rejected = (/** @type {string} */ cause) => new RequestError(`${cause} Nothing was sent.`);
  const digits = text.replace(/-----(BEGIN|END) PRIVATE KEY-----/g, '').replace(/\s/g, '');
  let bytes;
  try {
    bytes = fromBase64(digits);
  } catch {
    throw rejected('The key material must be base64, or a PEM file that starts with BEGIN PRIVATE KEY.');
  }
  const [needed, isMinimum] = [secretSize(spec, region), spec.startsWith('HMAC')];
  if (!needed) return bytes;
  const requirement = `A key of type ${spec} needs ${isMinimum ? 'at least ' : ''}${needed} bytes`;
  // Hexadecimal digits are also valid base64, for other bytes.
  if (/^(0x)?([0-9a-f]{2}){16,}$/i.test(digits)) {
    throw rejected(`${requirement} in base64, but this looks like hexadecimal, which would give ${bytes.length} other bytes. Convert it with “xxd -r -p | base64”.`);
  }
  if (isMinimum ? bytes.length < needed : bytes.length !== needed) throw rejected(`${requirement}, but the material has ${many(bytes.length, 'byte')}.`);
  return bytes;
}

/**
 * Returns a file's content as the user would paste it: a text as it is, and anything else in base64.
 * @param {Bytes} bytes
 */
function asPasted(bytes) {
  const text = new TextDecoder(bytes[0] === 0xff && bytes[1] === 0xfe ? 'utf-16le' : 'utf-8').decode(bytes);
  return /^[ -~\t\r\n]*$/.test(text) ? text : inBase64(bytes);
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
export function importMaterial({ region, key: KeyId, metadata }, named) {
  const { KeySpec: spec, KeyState: state } = metadata;
  const isPair = !(spec in SECRETS);
  const material = isPair ? h('textarea', { required: true, rows: 5, class: 'code', spellcheck: false })
    : h('input', { required: true, class: 'code', spellcheck: false, autocomplete: 'off' });
  const make = maker(spec, region);
  const draw = make && h('button', {
    type: 'button',
    onclick: async () => {
      // The primes of an RSA key take a while.
      Object.assign(draw ?? {}, { disabled: true, textContent: 'Generating…' });
      material.value = inBase64(await make());
      Object.assign(draw ?? {}, { disabled: false, textContent: 'Generate' });
    },
  }, 'Generate');
  const file = h('input', {
    type: 'file',
    onchange: async () => {
      const chosen = file.files?.[0];
      if (chosen) material.value = asPasted(new Uint8Array(await chosen.arrayBuffer()));
    },
  });
  // A symmetric key can be rotated to new material; any other has one for good.
  const replica = metadata.MultiRegionConfiguration?.MultiRegionKeyType === 'REPLICA';
  const may = spec === 'SYMMETRIC_DEFAULT' && !named && !replica && state !== 'PendingImport';
  const kind = may ? h('select', null, h('option', { value: 'NEW_KEY_MATERIAL' }, 'New material for the next rotation'),
    h('option', { value: 'EXISTING_KEY_MATERIAL' }, 'Existing material with a new expiration date')) : undefined;
  const until = h('input', { type: 'datetime-local' });
  const terms = () => ({
    ...(until.value ? { ExpirationModel: 'KEY_MATERIAL_EXPIRES', ValidTo: Date.parse(`${until.value}Z`) / 1000 }
      : { ExpirationModel: 'KEY_MATERIAL_DOES_NOT_EXPIRE' }),
    ...(kind && { ImportType: kind.value }),
    ...(named && { KeyMaterialId: named }),
  });
  const form = isPair ? 'A PKCS #8 private key, as PEM or as base64-encoded DER' : `${secretSize(spec, region)} bytes${spec.startsWith('HMAC') ? ' or more' : ''}, base64-encoded`;
  const parameters = { KeyId, WrappingAlgorithm: isPair ? 'RSA_AES_KEY_WRAP_SHA_256' : 'RSAES_OAEP_SHA_256', WrappingKeySpec: 'RSA_3072' };
  openDialog({
    title: 'Import key material', verb: 'Import',
    words: 'Keep a copy of the key material, because you cannot export it. If the material is lost, data encrypted with it cannot be decrypted.',
    body: [
      kind ? field('Import type', kind) : null,
      h('div', { class: 'adding' }, field('Material', material, form), draw),
      field('Or from a file', file, `Text as above, or the ${isPair ? 'DER' : 'raw'} bytes. The command below needs the bytes, in the file that MATERIAL_FILE names`), field('Expires (UTC)', until, 'Leave empty for material that never expires'),
    ],
    command: () => importScript(region, parameters, { KeyId, ...terms() }),
    run: async (canceled) => {
      if (!crypto.subtle) throw new RequestError('The browser can wrap key material only on localhost or over HTTPS. Nothing was sent. Open the console through http://localhost.');
      const plain = read(material.value, spec, region);
      const { PublicKey, ImportToken } = await kms(region, 'GetParametersForImport', parameters);
      const EncryptedKeyMaterial = inBase64(await wrap(PublicKey, plain, isPair).catch(() => {
        throw new RequestError(`The key material is too long for a key of type ${spec}. Nothing was imported.`);
      }));
      canceled.throwIfAborted();
      await kms(region, 'ImportKeyMaterial', { KeyId, ImportToken, EncryptedKeyMaterial, ...terms() });
      return 'Key material imported';
    },
  });
}

/**
 * Deletes imported material: the key's, or one of several.
 * @param {Subject} subject
 * @param {string} [KeyMaterialId]
 */
export function deleteMaterial({ region, key: KeyId, metadata }, KeyMaterialId) {
  const current = async () => (await kms(region, 'DescribeKey', { KeyId })).KeyMetadata.CurrentKeyMaterialId;
  openKmsDialog({
    region, title: 'Delete the imported material', verb: 'Delete', danger: true, done: 'Key material deleted',
    words: 'The key cannot be used until the same material is imported again.',
    operation: 'DeleteImportedKeyMaterial', input: () => ({ KeyId, ...(KeyMaterialId && { KeyMaterialId }) }),
    verify: KeyMaterialId ? undefined : unchanged('the current key material', metadata.CurrentKeyMaterialId, current, String),
  });
}
