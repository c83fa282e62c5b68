// The wizard's draft of a key. It is the only source of the CreateKey request and of its policy, and it survives a reload.

import { ALIAS, withPrefix } from './aliases.js';
import { Variable } from './commands.js';
import { consolePolicy } from './policy.js';
import { KINDS } from './store-form.js';
import { tagProblem, tagsOf } from './tags.js';

/** The key specs for each type and usage. @type {Record<string, Record<string, string[]>>} */
export const SPECS = {
  symmetric: {
    ENCRYPT_DECRYPT: ['SYMMETRIC_DEFAULT'],
    GENERATE_VERIFY_MAC: ['HMAC_256', 'HMAC_224', 'HMAC_384', 'HMAC_512'],
  },
  asymmetric: {
    ENCRYPT_DECRYPT: ['RSA_2048', 'RSA_3072', 'RSA_4096'],
    SIGN_VERIFY: [
      'RSA_2048', 'RSA_3072', 'RSA_4096', 'ECC_NIST_P256', 'ECC_NIST_P384', 'ECC_NIST_P521', 'ECC_SECG_P256K1',
      'ECC_NIST_EDWARDS25519', 'ML_DSA_44', 'ML_DSA_65', 'ML_DSA_87',
    ],
    KEY_AGREEMENT: ['ECC_NIST_P256', 'ECC_NIST_P384', 'ECC_NIST_P521'],
    ENCAPSULATE_DECAPSULATE: ['ML_KEM_512', 'ML_KEM_768', 'ML_KEM_1024'],
  },
};

/** Each origin's name, label and description. @type {[string, string, string][]} */
const ORIGINS = [
  ['AWS_KMS', 'KMS', 'Keyrum generates the key material'],
  ['EXTERNAL', 'External', 'You import the key material after you create the key'],
  ['AWS_CLOUDHSM', KINDS.AWS_CLOUDHSM, 'A CloudHSM cluster generates and stores the key material'],
  ['EXTERNAL_KEY_STORE', KINDS.EXTERNAL_KEY_STORE, 'The key material stays in your external key manager, behind a proxy'],
];

/** @param {string} origin */
export const isStored = (origin) => origin in KINDS;

/** @param {string} spec */
export const originsOf = (spec) => ORIGINS.filter(([origin]) => (isStored(origin) ? spec === 'SYMMETRIC_DEFAULT' : !spec.startsWith('ML_') || origin === 'AWS_KMS'));

const blank = () => ({
  type: 'symmetric', usage: 'ENCRYPT_DECRYPT', spec: 'SYMMETRIC_DEFAULT', origin: 'AWS_KMS', multiRegion: false, region: '', store: '', externalKey: '',
  alias: '', description: '', tags: /** @type {[string, string][]} */ ([]), typedTag: /** @type {[string, string]} */ (['', '']),
  administrators: /** @type {string[]} */ ([]), mayDelete: true, users: /** @type {string[]} */ ([]), accounts: /** @type {string[]} */ ([]),
  /** The user's version of the policy. It counts only while the form still generates `base`. */
  edited: /** @type {{ base: string, text: string, account: string } | null} */ (null),
  isCreated: false,
});

/** @typedef {ReturnType<typeof blank>} Draft */

const itemName = (/** @type {string} */ id) => `keyrum-draft-${id}`;

/**
 * Returns a draft for a Region, without the key store that was chosen in another one.
 * @param {string} id
 * @param {string} region
 * @returns {Draft}
 */
export function loadDraft(id, region) {
  const saved = JSON.parse(sessionStorage.getItem(itemName(id)) ?? '{}');
  return { ...blank(), ...saved, ...(saved.region !== region && { region, store: '' }) };
}

/** @param {string} id @param {Draft} draft */
export const saveDraft = (id, draft) => sessionStorage.setItem(itemName(id), JSON.stringify(draft));

/**
 * Changes a draft, and resets each setting that does not fit the new ones.
 * @param {Draft} draft
 * @param {Partial<Draft>} changes
 */
export function configure(draft, changes) {
  Object.assign(draft, changes);
  if (!(draft.usage in SPECS[draft.type])) draft.usage = 'ENCRYPT_DECRYPT';
  const specs = SPECS[draft.type][draft.usage];
  if (!specs.includes(draft.spec)) draft.spec = specs[0];
  if (!originsOf(draft.spec).some(([origin]) => origin === draft.origin)) draft.origin = 'AWS_KMS';
  if (isStored(draft.origin)) draft.multiRegion = false;
}

/**
 * Returns the index of the first step that lacks a required value. The browser's Forward button and links can skip steps.
 * @param {Draft} draft
 */
export function firstIncompleteStep(draft) {
  if (isStored(draft.origin) && (!draft.store || (draft.origin === 'EXTERNAL_KEY_STORE' && !draft.externalKey))) return 0;
  const hasValidTags = !tagsOf(draft).some(({ TagKey, TagValue }) => tagProblem('key', TagKey) || tagProblem('value', TagValue));
  return hasValidTags && new RegExp(`^(?:${ALIAS})$`).test(draft.alias) ? Infinity : 1;
}

/** @param {Draft} draft @param {string} region @param {string} account */
export const generatedPolicy = (draft, region, account) => JSON.stringify(consolePolicy({ ...draft, region, account }), null, 2);

/**
 * Returns the requests that create a draft's key and its alias.
 * @param {Draft} draft
 * @param {string} region
 * @param {string} policy
 * @returns {import('./commands.js').Call[]}
 */
export function creationCalls(draft, region, policy) {
  const keyId = new Variable('KEY_ID', false);
  const input = {
    ...(draft.description && { Description: draft.description }),
    KeySpec: draft.spec, KeyUsage: draft.usage,
    ...(draft.origin !== 'AWS_KMS' && { Origin: draft.origin }),
    ...(isStored(draft.origin) && { CustomKeyStoreId: draft.store }),
    ...(draft.origin === 'EXTERNAL_KEY_STORE' && { XksKeyId: draft.externalKey }),
    ...(draft.multiRegion && { MultiRegion: true }),
    ...(tagsOf(draft).length && { Tags: tagsOf(draft) }),
    Policy: policy,
  };
  return [
    { region, operation: 'CreateKey', input, save: [keyId, ['KeyMetadata', 'KeyId']] },
    { region, operation: 'CreateAlias', input: { AliasName: withPrefix(draft.alias), TargetKeyId: keyId } },
  ];
}
