// The actions on one key. An action that overwrites or deletes a value rereads that value first.

import { ALIAS, aliasTarget, withPrefix } from './aliases.js';
import { afterReading, openKmsDialog, unchanged } from './dialog.js';
import { fill, h } from './dom.js';
import { encryptAndDecrypt } from './encrypt.js';
import { date } from './format.js';
import { listedKey } from './key-details.js';
import { deleteMaterial, importMaterial } from './material.js';
import { freeRegions, replicate } from './replicate.js';
import { RequestError, ifAllowed, kms, listAll, requestError } from './server.js';
import { tagInput } from './tags.js';
import { check, field } from './widgets.js';

/**
 * The key of an action. `key` is its ARN, and `metadata` the latest response of DescribeKey.
 * @typedef {{ region: string, key: string, metadata: any }} Subject
 */

/** @param {Subject} subject */
export function addAlias({ region, key }) {
  const name = h('input', { required: true, value: 'alias/', pattern: ALIAS, maxLength: 256, spellcheck: false });
  openKmsDialog({
    region, title: 'Add an alias', verb: 'Add', done: 'Alias created', operation: 'CreateAlias',
    body: field('Alias', name, 'Letters, digits, and / _ -'),
    input: () => ({ AliasName: withPrefix(name.value), TargetKeyId: key }),
  });
}

/**
 * @param {Subject} subject
 * @param {string} alias
 */
export const deleteAlias = ({ region, metadata }, alias) => openKmsDialog({
  region, title: `Delete ${alias}?`, words: 'The key is not deleted. Requests that use this alias will fail.', verb: 'Delete', danger: true,
  done: `Deleted ${alias}`, operation: 'DeleteAlias', input: () => ({ AliasName: alias }),
  // DeleteAlias names no key, and it acts in the identity's account, which need not be the key's.
  verify: async () => {
    const target = await aliasTarget(region, alias);
    if (target && target !== metadata.KeyId) throw new RequestError(`Nothing was deleted, because ${alias} now refers to another key, ${target}.`, 'Conflict');
  },
});

/**
 * Returns the value of a tag, or `undefined` if the key does not have it.
 * @param {Subject} subject
 * @param {string} name
 * @returns {Promise<string | undefined>}
 */
const readTag = async ({ region, key }, name) => (await listAll(region, 'ListResourceTags', { KeyId: key }, 'Tags')).find(({ TagKey }) => TagKey === name)?.TagValue;

/** @param {string | undefined} text */
const inQuotes = (text) => (text === undefined ? 'absent' : `“${text}”`);

/** @param {Subject} subject */
export function addTag(subject) {
  const [name, value] = [tagInput('key', { required: true }), tagInput('value')];
  let confirmed = '';
  openKmsDialog({
    region: subject.region, title: 'Add a tag', verb: 'Add', done: 'Tag saved', operation: 'TagResource',
    body: [field('Key', name), field('Value', value)],
    input: () => ({ KeyId: subject.key, Tags: [{ TagKey: name.value, TagValue: value.value }] }),
    verify: async () => {
      const current = await ifAllowed(readTag(subject, name.value));
      const existing = JSON.stringify([name.value, current]);
      if (current === undefined || current === value.value || existing === confirmed) return;
      confirmed = existing;
      throw new RequestError(`Nothing was changed, because the tag ${name.value} already has the value “${current}”. Submit again to replace it.`, 'Conflict');
    },
  });
}

/**
 * @param {Subject} subject
 * @param {string} name
 * @param {string} value
 */
export const removeTag = (subject, name, value) => openKmsDialog({
  region: subject.region, title: `Remove the tag ${name}?`, verb: 'Remove', danger: true, done: 'Tag removed', operation: 'UntagResource',
  input: () => ({ KeyId: subject.key, TagKeys: [name] }),
  verify: unchanged(`the tag ${name}`, /** @type {string | undefined} */ (value), () => readTag(subject, name), inQuotes),
});

/** @param {Subject} subject */
export const editDescription = ({ region, key: KeyId }) => afterReading(async (signal) => {
  /** @param {AbortSignal} [abort] */
  const read = async (abort) => (await kms(region, 'DescribeKey', { KeyId }, abort)).KeyMetadata.Description ?? '';
  const seen = await read(signal);
  const text = h('textarea', { rows: 3, maxLength: 8192, value: seen });
  openKmsDialog({
    region, title: 'Change the description', verb: 'Save', done: 'Description updated', operation: 'UpdateKeyDescription',
    body: field('Description', text), input: () => ({ KeyId, Description: text.value }), verify: unchanged('the description', seen, read, inQuotes),
  });
});

/** @param {Subject} subject */
export const editRotation = ({ region, key: KeyId }) => afterReading(async (signal) => {
  /** @param {AbortSignal} [abort] */
  const read = async (abort) => {
    const status = await kms(region, 'GetKeyRotationStatus', { KeyId }, abort);
    return status.KeyRotationEnabled ? Number(status.RotationPeriodInDays) : 0;
  };
  const period = await read(signal);
  const days = h('input', { type: 'number', min: '90', max: '2560', required: true, value: String(period || 365) });
  const off = h('input', { type: 'checkbox', oninput: () => (days.disabled = off.checked) });
  openKmsDialog({
    region, title: 'Automatic rotation', words: 'Keyrum generates new key material on a schedule. Data encrypted with older material can still be decrypted.',
    verb: 'Save', done: 'Rotation settings saved', operation: () => (off.checked ? 'DisableKeyRotation' : 'EnableKeyRotation'),
    body: [field('Rotation period in days', days, '90 to 2560'), period > 0 && check(off, 'Disable automatic rotation')],
    input: () => ({ KeyId, ...(!off.checked && { RotationPeriodInDays: Number(days.value) }) }),
    verify: unchanged('automatic rotation', period, read, (current) => (current ? `set to every ${current} days` : 'disabled')),
  });
});

/** @param {Subject} subject */
async function scheduleDeletion({ region, key: KeyId, metadata: { MultiRegionConfiguration: family } }) {
  const waitsForReplicas = family?.MultiRegionKeyType === 'PRIMARY' && family.ReplicaKeys?.length > 0;
  const start = waitsForReplicas ? 'The waiting period starts after the last replica is deleted' : 'The waiting period starts now';
  const loss = family?.MultiRegionKeyType === 'REPLICA' ? `After this replica is deleted, ${region} cannot decrypt its data. The family’s other keys still can, if they have the key material. `
    : 'After the key is deleted, data encrypted with it can never be decrypted. ';
  const days = h('input', { type: 'number', min: '7', max: '30', required: true, value: '30' });
  const lastUse = h('span', null, 'Looking up the key’s last use…');
  openKmsDialog({
    region, title: 'Schedule key deletion', verb: 'Schedule', danger: true, done: `Deletion scheduled, and the key cannot be used. ${start}`,
    words: h('span', null, loss, lastUse),
    body: [
      field('Waiting period in days', days, `7 to 30. ${start}. You can cancel the deletion until it ends`),
      check(h('input', { type: 'checkbox', required: true }), 'I confirm that this key is no longer needed'),
    ],
    operation: 'ScheduleKeyDeletion', input: () => ({ KeyId, PendingWindowInDays: Number(days.value) }),
  });
  try {
    const used = (await kms(region, 'GetKeyLastUsage', { KeyId })).KeyLastUsage;
    fill(lastUse, used?.Timestamp ? `The key was last used on ${date(used.Timestamp)}, for ${used.Operation}.` : 'No use of the key has been recorded.');
  } catch (error) {
    fill(lastUse, `Cannot look up the key’s last use: ${requestError(error).message}`);
  }
}

/** @param {Subject} subject */
const cancelDeletion = (subject) => afterReading(async (signal) => {
  const { has_material: hasMaterial, rotating, needs_import: absent } = await listedKey(subject, signal);
  const needsImport = !hasMaterial || (rotating && absent.length > 0);
  openKmsDialog({
    region: subject.region, title: 'Cancel the deletion', verb: 'Cancel deletion', done: 'Deletion canceled',
    words: `The key remains unusable until you ${needsImport ? 'import its key material' : 'enable it'}.`,
    operation: 'CancelKeyDeletion', input: () => ({ KeyId: subject.key }),
  });
});

/**
 * Makes a replica the primary. The request goes to the current primary's Region.
 * @param {Subject} subject
 */
function becomePrimary({ region, metadata }) {
  const primary = metadata.MultiRegionConfiguration.PrimaryKey;
  openKmsDialog({
    region: primary.Region, title: `Make the key in ${region} the primary`, verb: 'Make primary', done: 'Primary Region change started',
    words: `The key in ${primary.Region} becomes a replica. Both keys remain usable during the change.`,
    operation: 'UpdatePrimaryRegion', input: () => ({ KeyId: primary.Arn, PrimaryRegion: region }),
  });
}

/** @param {Subject} subject */
function movePrimary({ region, key: KeyId, metadata }) {
  const target = h('select', null, metadata.MultiRegionConfiguration.ReplicaKeys.map((/** @type {any} */ replica) => h('option', null, replica.Region)));
  openKmsDialog({
    region, title: 'Make a replica the primary', verb: 'Move', done: 'Primary Region change started', operation: 'UpdatePrimaryRegion',
    words: 'This key becomes a replica. Both keys remain usable during the change.', body: field('Region', target),
    input: () => ({ KeyId, PrimaryRegion: target.value }),
  });
}

/**
 * Returns a button for each action that a key's state and kind allow.
 * @param {Subject} subject
 */
export function menu(subject) {
  const { region, metadata, key: KeyId } = subject;
  const { KeyState: state, MultiRegionConfiguration: family } = metadata;
  const isIn = (/** @type {string[]} */ ...states) => states.includes(state);
  const isPrimary = family?.MultiRegionKeyType === 'PRIMARY';
  const isDoomed = isIn('PendingDeletion', 'PendingReplicaDeletion');
  const imports = metadata.Origin === 'EXTERNAL';
  const rotates = metadata.KeySpec === 'SYMMETRIC_DEFAULT' && (imports || metadata.Origin === 'AWS_KMS') && (!family || isPrimary);
  const plain = (/** @type {string[]} */ ...[operation, title, verb, done, words]) => () => openKmsDialog({ region, title, words, verb, done, operation, input: () => ({ KeyId }) });
  // An unavailable key accepts both, and enters the chosen state when its key store reconnects.
  const later = isIn('Unavailable') ? ' The change becomes visible when the key store is connected.' : '';
  /** @type {[boolean, string, () => unknown][]} */
  const actions = [
    [metadata.KeyUsage === 'ENCRYPT_DECRYPT', 'Encrypt and decrypt', () => encryptAndDecrypt(subject)],
    [isIn('Disabled', 'Unavailable'), 'Enable', plain('EnableKey', 'Enable the key', 'Enable', 'Key enabled', `The key can be used for cryptographic operations again.${later}`)],
    [isIn('Enabled', 'Unavailable'), 'Disable', plain('DisableKey', 'Disable the key', 'Disable', 'Key disabled',
      `Cryptographic operations with this key, including decryption, fail until you enable it again.${later}`)],
    [imports && isIn('Enabled', 'Disabled', 'PendingImport'), 'Import material', () => importMaterial(subject)],
    [imports && isIn('Enabled', 'Disabled'), 'Delete material', () => deleteMaterial(subject)],
    [isIn('Enabled') && rotates, 'Rotate now', plain('RotateKeyOnDemand', 'Rotate the key now', 'Rotate', 'Key rotation started',
      `After rotation, the key encrypts with new material. Data encrypted with older material can still be decrypted.${imports ? ' The key rotates to the most recently imported material.' : ''}`)],
    [isPrimary && isIn('Enabled') && freeRegions(metadata).length > 0, 'Replicate', () => replicate(subject)],
    [isPrimary && isIn('Enabled') && family.ReplicaKeys?.length > 0, 'Move the primary', () => movePrimary(subject)],
    [family && !isPrimary && isIn('Enabled'), 'Make primary', () => becomePrimary(subject)],
    [isDoomed, 'Cancel deletion', () => cancelDeletion(subject)],
    [!isDoomed && !isIn('Updating'), 'Schedule deletion', () => scheduleDeletion(subject)],
  ];
  return actions.filter(([isOffered]) => isOffered).map(([, label, onclick]) => h('button', { type: 'button', onclick }, `${label}…`));
}
