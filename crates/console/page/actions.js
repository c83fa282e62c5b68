// Dialogs that do one thing, and show the command that does it too.

import { command, date, fill, h, tell } from './dom.js';
import { deleteMaterial, importMaterial } from './material.js';
import { withUser } from './policy.js';
import { Refusal, kms, lines } from './server.js';

/** @import { Line } from './dom.js' */

/**
 * Asks for what is needed, runs, and closes once it is done; a refusal stays in the dialog with what was entered.
 * @param {{ title: string, words?: string | Node, body?: Node | (Node | null)[], verb: string, danger?: boolean,
 *   line: () => Line, run: () => Promise<string>, then?: () => void }} what
 */
export function ask({ title, words, body = [], verb, danger, line, run, then }) {
  const trouble = h('p', { class: 'trouble', role: 'alert' });
  const shownLine = h('div');
  const act = h('button', { type: 'submit', class: danger ? 'main danger' : 'main' }, verb);
  const form = h('form', { method: 'dialog' },
    h('h2', null, title), words ? h('p', { class: 'soft' }, words) : null, body, shownLine, trouble,
    h('div', { class: 'end' }, h('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel'), act));
  const dialog = h('dialog', { 'aria-label': title, onclose: () => dialog.remove() }, form);
  const renew = () => fill(shownLine, command(line()));
  form.addEventListener('input', renew);
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    act.disabled = true;
    fill(trouble);
    const used = line();
    try {
      const done = await run();
      dialog.close();
      tell(done, { line: used });
      then?.();
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(trouble, error.unknown ? `${error.message} The outcome is unknown: the change may have been applied, or may be applied later. Check before you retry.` : error.message);
    } finally {
      act.disabled = false;
    }
  });
  renew();
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * @param {string} label
 * @param {HTMLElement} input
 * @param {string} [hint]
 */
export const field = (label, input, hint) => h('label', null, label, input, hint ? h('small', null, hint) : null);

/**
 * What the actions of a key need to know of it.
 * @typedef {{ region: string, key: string, metadata: any, rotation: any, regions: string[], then: () => void }} Subject
 */

/**
 * A KMS call as a dialog.
 * @param {Subject} subject
 * @param {{ title: string, words?: string | Node, body?: Node | (Node | null)[], verb: string, danger?: boolean, done: string,
 *   operation: string | (() => string), input: () => Record<string, any> }} what
 */
function askKms({ region, then }, { operation, input, done, ...what }) {
  const name = () => (typeof operation === 'string' ? operation : operation());
  ask({
    ...what, then,
    line: () => lines(region, name(), input()),
    run: async () => {
      await kms(region, name(), input());
      return done;
    },
  });
}

/** @param {Subject} subject */
export function addAlias(subject) {
  const name = h('input', { required: true, value: 'alias/', pattern: 'alias/[a-zA-Z0-9\\/_\\-]+', maxLength: 256, spellcheck: false });
  askKms(subject, {
    title: 'Add an alias', verb: 'Add', done: 'Alias created', operation: 'CreateAlias',
    body: field('Alias', name, 'Letters, digits, and / _ -'),
    input: () => ({ AliasName: name.value, TargetKeyId: subject.key }),
  });
}

/**
 * @param {Subject} subject
 * @param {string} alias
 */
export const deleteAlias = (subject, alias) => askKms(subject, {
  title: `Delete ${alias}?`, words: 'The key is not deleted. Requests that use this alias will fail.', verb: 'Delete', danger: true,
  done: `Deleted ${alias}`, operation: 'DeleteAlias', input: () => ({ AliasName: alias }),
});

/** @param {Subject} subject */
export function addTag(subject) {
  const [key, value] = [h('input', { required: true, maxLength: 128 }), h('input', { maxLength: 256 })];
  askKms(subject, {
    title: 'Add a tag', words: 'If a tag with this tag key exists, its value is replaced.', verb: 'Add', done: 'Tag saved', operation: 'TagResource',
    body: [field('Key', key), field('Value', value)],
    input: () => ({ KeyId: subject.key, Tags: [{ TagKey: key.value, TagValue: value.value }] }),
  });
}

/**
 * @param {Subject} subject
 * @param {string} tag
 */
export const removeTag = (subject, tag) => askKms(subject, {
  title: `Remove the tag ${tag}?`, verb: 'Remove', done: 'Tag removed', operation: 'UntagResource',
  input: () => ({ KeyId: subject.key, TagKeys: [tag] }),
});

/** @param {Subject} subject */
export function describe(subject) {
  const text = h('textarea', { rows: 3, maxLength: 8192, value: subject.metadata.Description ?? '' });
  askKms(subject, {
    title: 'Change the description', verb: 'Save', done: 'Description updated', operation: 'UpdateKeyDescription',
    body: field('Description', text),
    input: () => ({ KeyId: subject.key, Description: text.value }),
  });
}

/**
 * @param {Subject} subject
 * @param {string} policy
 */
export function putPolicy(subject, policy) {
  const text = h('textarea', { rows: 18, class: 'code', value: policy, spellcheck: false, required: true });
  askKms(subject, {
    title: 'Change the key policy', words: 'The new policy takes effect on every node at the same position in the Region’s Raft log.', verb: 'Save',
    done: 'Key policy updated', operation: 'PutKeyPolicy', body: field('Policy', text),
    input: () => ({ KeyId: subject.key, PolicyName: 'default', Policy: text.value }),
  });
}

/**
 * Lets somebody use the key, as the wizard would have written it.
 * @param {Subject} subject
 * @param {string} policy
 */
export function addUser(subject, policy) {
  const name = h('input', { required: true, pattern: 'arn:aws[a-z\\-]*:(iam|sts)::[0-9]{12}:.+|[0-9]{12}', spellcheck: false });
  askKms(subject, {
    title: 'Add a key user', words: 'The principal is added to the key policy statements that allow use of the key.', verb: 'Add', done: 'Key policy updated',
    operation: 'PutKeyPolicy', body: field('IAM user or role, or another AWS account', name, 'An ARN or a 12-digit account ID. For an account, its IAM policies decide which principals can use the key'),
    input: () => ({ KeyId: subject.key, PolicyName: 'default', Policy: withUser(policy, subject.region, subject.metadata, name.value.trim()) }),
  });
}

/** @param {Subject} subject */
export function rotateByPeriod(subject) {
  const on = subject.rotation?.KeyRotationEnabled;
  const days = h('input', { type: 'number', min: '90', max: '2560', required: true, value: String(subject.rotation?.RotationPeriodInDays ?? 365) });
  const off = h('input', { type: 'checkbox' });
  askKms(subject, {
    title: 'Automatic rotation', words: 'Keyrum generates new key material on a schedule. Data encrypted with older material can still be decrypted.',
    verb: 'Save', done: 'Rotation settings saved', operation: () => (off.checked ? 'DisableKeyRotation' : 'EnableKeyRotation'),
    body: [field('Rotation period in days', days, '90 to 2560'), on ? h('label', { class: 'check' }, off, 'Disable automatic rotation') : null],
    input: () => ({ KeyId: subject.key, ...(!off.checked && { RotationPeriodInDays: Number(days.value) }) }),
  });
}

/**
 * @param {Subject} subject
 * @param {string} grant
 */
export const revokeGrant = (subject, grant) => askKms(subject, {
  title: 'Revoke the grant?', words: 'The grantee loses the permissions that this grant gives.', verb: 'Revoke', danger: true,
  done: 'Grant revoked', operation: 'RevokeGrant', input: () => ({ KeyId: subject.key, GrantId: grant }),
});

/** @param {Subject} subject */
async function scheduleDeletion(subject) {
  const days = h('input', { type: 'number', min: '7', max: '30', required: true, value: '30' });
  const sure = h('input', { type: 'checkbox', required: true });
  const last = h('span', null, 'Looking up the key’s last use…');
  askKms(subject, {
    title: 'Schedule key deletion', verb: 'Schedule', danger: true, done: 'Deletion scheduled. The key cannot be used during the waiting period',
    words: h('span', null, 'After the key is deleted, data encrypted with it can never be decrypted. ', last),
    operation: 'ScheduleKeyDeletion',
    body: [field('Waiting period in days', days, '7 to 30. You can cancel the deletion during this period'), h('label', { class: 'check' }, sure, 'I confirm that this key is no longer needed')],
    input: () => ({ KeyId: subject.key, PendingWindowInDays: Number(days.value) }),
  });
  try {
    const used = (await kms(subject.region, 'GetKeyLastUsage', { KeyId: subject.key })).KeyLastUsage;
    fill(last, used?.Timestamp ? `The key was last used on ${date(used.Timestamp)}, for ${used.Operation}.` : 'No use of the key has been recorded.');
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    fill(last, `Cannot look up the key’s last use: ${error.message}`);
  }
}

/** @param {Subject} subject */
function replicate(subject) {
  const has = subject.metadata.MultiRegionConfiguration;
  const taken = [has.PrimaryKey, ...(has.ReplicaKeys ?? [])].map((key) => key.Region);
  const free = subject.regions.filter((region) => !taken.includes(region));
  const region = h('select', null, free.map((name) => h('option', null, name)));
  const text = h('input', { maxLength: 8192, value: subject.metadata.Description ?? '' });
  askKms(subject, {
    title: 'Replicate to another Region', verb: 'Replicate', done: 'Replication started', operation: 'ReplicateKey',
    words: 'The replica shares the primary’s key ID and key material. It has its own policy, aliases, tags and description.',
    body: [field('Region', region), field('Description', text)],
    input: () => ({ KeyId: subject.key, ReplicaRegion: region.value, ...(text.value && { Description: text.value }) }),
  });
}

/**
 * What a replica's page offers: the call goes to the primary's Region.
 * @param {Subject} subject
 */
function becomePrimary(subject) {
  const { Region: primary } = subject.metadata.MultiRegionConfiguration.PrimaryKey;
  askKms({ ...subject, region: primary }, {
    title: `Make the key in ${subject.region} the primary`, verb: 'Make primary', done: 'Primary Region change started', operation: 'UpdatePrimaryRegion',
    words: `The key in ${primary} becomes a replica. Both keys remain usable during the change.`,
    input: () => ({ KeyId: subject.metadata.KeyId, PrimaryRegion: subject.region }),
  });
}

/** @param {Subject} subject */
function movePrimary(subject) {
  const replicas = subject.metadata.MultiRegionConfiguration.ReplicaKeys ?? [];
  const region = h('select', null, replicas.map((/** @type {any} */ key) => h('option', null, key.Region)));
  askKms(subject, {
    title: 'Make a replica the primary', verb: 'Move', done: 'Primary Region change started', operation: 'UpdatePrimaryRegion',
    words: 'This key becomes a replica. Both keys remain usable during the change.', body: field('Region', region),
    input: () => ({ KeyId: subject.key, PrimaryRegion: region.value }),
  });
}

/**
 * The actions that a key's state and kind allow, as buttons.
 * @param {Subject} subject
 */
export function menu(subject) {
  const { metadata, regions } = subject;
  const { key: KeyId } = subject;
  const state = metadata.KeyState;
  const family = metadata.MultiRegionConfiguration;
  const primary = family?.MultiRegionKeyType === 'PRIMARY';
  const replicas = family?.ReplicaKeys?.length ?? 0;
  const goes = ['PendingDeletion', 'PendingReplicaDeletion'].includes(state);
  const imports = metadata.Origin === 'EXTERNAL';
  const rotates = metadata.KeySpec === 'SYMMETRIC_DEFAULT' && (imports || metadata.Origin === 'AWS_KMS') && (!family || primary);
  const plain = (/** @type {string} */ operation, /** @type {string} */ title, /** @type {string} */ verb, /** @type {string} */ done, /** @type {string} */ words) => () => (
    askKms(subject, { title, words, verb, done, operation, input: () => ({ KeyId }) }));
  /** @type {[boolean, string, () => void][]} */
  const all = [
    [state === 'Disabled', 'Enable', plain('EnableKey', 'Enable the key', 'Enable', 'Key enabled', 'The key can be used for cryptographic operations again.')],
    [state === 'Enabled', 'Disable', plain('DisableKey', 'Disable the key', 'Disable', 'Key disabled',
      'Cryptographic operations with this key, including decryption, fail until you enable it again.')],
    [imports && ['Enabled', 'Disabled', 'PendingImport'].includes(state), 'Import material', () => importMaterial(subject)],
    [imports && ['Enabled', 'Disabled'].includes(state), 'Delete material', () => deleteMaterial(subject)],
    [state === 'Enabled' && rotates, 'Rotate now', plain('RotateKeyOnDemand', 'Rotate the key now', 'Rotate', 'Key rotation started',
      `After rotation, the key encrypts with new material. Data encrypted with older material can still be decrypted.${imports ? ' The key rotates to the most recently imported material.' : ''}`)],
    [primary && !goes && regions.length > 1 + replicas, 'Replicate', () => replicate(subject)],
    [primary && !goes && replicas > 0, 'Move the primary', () => movePrimary(subject)],
    [family?.MultiRegionKeyType === 'REPLICA' && state === 'Enabled', 'Make primary', () => becomePrimary(subject)],
    [goes, 'Cancel deletion', plain('CancelKeyDeletion', 'Cancel the deletion', 'Cancel deletion', 'Deletion canceled. The key is disabled', 'The key remains disabled until you enable it.')],
    [!goes, 'Schedule deletion', () => scheduleDeletion(subject)],
  ];
  return all.filter(([there]) => there).map(([, label, onclick]) => h('button', { type: 'button', onclick }, `${label}…`));
}
