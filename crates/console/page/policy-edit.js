// Edits a key policy. PutKeyPolicy replaces the whole document and has no precondition, so each edit reads the policy
// when its dialog opens and again just before it writes, and stops if the two differ.

import { kmsCommand } from './commands.js';
import { afterReading, openDialog } from './dialog.js';
import { diff } from './diff.js';
import { fill, h } from './dom.js';
import { PRINCIPAL, jsonError, restricts, withUser } from './policy.js';
import { acceptShortNames } from './principal-input.js';
import { RequestError, kms, requestError, show } from './server.js';
import { check, field } from './widgets.js';

/** @import { Subject } from './actions.js' */

/** @param {Subject} subject @param {AbortSignal} [signal] @returns {Promise<string>} */
export const readPolicy = async ({ region, key }, signal) => (await kms(region, 'GetKeyPolicy', { KeyId: key, PolicyName: 'default' }, signal)).Policy;

/** @param {Subject} subject @param {string} Policy */
const putCall = ({ region, key }, Policy) => ({ region, operation: 'PutKeyPolicy', input: { KeyId: key, PolicyName: 'default', Policy } });

/**
 * Returns the key's two newest PutKeyPolicy log entries, or `undefined` if the history cannot be read.
 * @param {Subject} subject
 * @returns {Promise<any[] | undefined>}
 */
const latestWrites = ({ region, key }) => show('history', { region, key_id: key.split('/')[1], operation: 'PutKeyPolicy', limit: 2 })
  .then(({ entries }) => entries, (error) => void requestError(error));

/**
 * Writes a policy if the stored one is still `base`. Otherwise it passes the stored policy to `onConflict` and throws.
 * @param {Subject} subject
 * @param {string} base
 * @param {string} policy
 * @param {AbortSignal} canceled
 * @param {(current: string) => string} onConflict returns what the user can do
 */
async function writePolicy(subject, base, policy, canceled, onConflict) {
  const before = await latestWrites(subject);
  const current = await readPolicy(subject);
  canceled.throwIfAborted();
  if (current !== base) throw new RequestError(`Nothing was saved, because another client has changed the key policy. ${onConflict(current)}`, 'Conflict');
  const { region, operation, input } = putCall(subject, policy);
  await kms(region, operation, input);
  // A write can still arrive between the read and the write. The log reveals it.
  const newer = before && (await latestWrites(subject))?.filter(({ index }) => index > (before[0]?.index ?? 0));
  if (newer?.length === 2) {
    throw new RequestError(`Your policy was saved, but another client saved one at the same moment, and log entry ${newer[0].index} replaced `
      + `the policy of entry ${newer[1].index}. Compare the two in the key’s history.`, 'Conflict');
  }
  return 'Key policy updated';
}

/** @param {Subject} subject */
export const editPolicy = (subject) => afterReading(async (signal) => {
  let base = await readPolicy(subject, signal);
  const editor = h('textarea', { rows: 14, class: 'code', value: base, spellcheck: false, required: true });
  const [conflict, changes] = [h('div', { class: 'conflict' }), h('div')];
  const compare = () => {
    editor.setCustomValidity(jsonError(editor.value));
    fill(changes, diff('Changes to save', base, editor.value));
  };
  const onConflict = (/** @type {string} */ current) => {
    const restart = () => {
      editor.value = base;
      fill(conflict);
      compare();
      update();
      editor.focus();
    };
    fill(conflict, diff('Changes by the other client', base, current),
      h('button', { type: 'button', onclick: restart }, 'Start again from the current policy'),
      check(h('input', { type: 'checkbox', required: true }), 'Replace the current policy with my version, as shown under “Changes to save”'));
    base = current;
    compare();
    conflict.scrollIntoView({ block: 'nearest' });
    return 'Start again from the current policy, or confirm that your version replaces it.';
  };
  let warnedOf = '';
  const warn = () => {
    if (warnedOf === editor.value || restricts(base, 'kms:DescribeKey') || !restricts(editor.value, 'kms:DescribeKey')) return;
    warnedOf = editor.value;
    throw new RequestError('Nothing was saved yet. This policy restricts DescribeKey, and callers without it see only the policy on this page. Choose Save again to apply it.');
  };
  editor.addEventListener('input', compare);
  compare();
  const update = openDialog({
    title: 'Change the key policy', verb: 'Save', large: true, body: [field('Policy', editor), conflict, changes],
    words: 'The new policy takes effect on every node at the same position in the Region’s Raft log.',
    command: () => kmsCommand(putCall(subject, editor.value)),
    run: (canceled) => {
      warn();
      return writePolicy(subject, base, editor.value, canceled, onConflict);
    },
  });
});

/**
 * Allows one more principal to use the key, with the statements that the wizard writes.
 * @param {Subject} subject
 */
export const addUser = (subject) => afterReading(async (signal) => {
  let base = await readPolicy(subject, signal);
  const name = h('input', { required: true, spellcheck: false, list: 'principals' });
  const suggestions = h('datalist', { id: 'principals' });
  const [conflict, changes] = [h('div', { class: 'conflict' }), h('div')];
  const policy = () => withUser(base, subject.region, subject.metadata, principal());
  const compare = () => fill(changes, name.validity.valid && diff('Changes to save', base, policy()));
  const principal = acceptShortNames(name, { region: subject.region, pattern: `${PRINCIPAL}|[0-9]{12}`, onChange: compare });
  openDialog({
    title: 'Add a key user', verb: 'Add', large: true,
    words: 'The principal is added to the key policy statements that allow use of the key. All other statements stay as they are.',
    body: [field('IAM user or role, or another AWS account', name, 'A name such as role/app, an ARN or a 12-digit account ID. For an account, its IAM policies decide which principals can use the key'), suggestions, conflict, changes],
    command: () => (name.validity.valid ? kmsCommand(putCall(subject, policy())) : undefined),
    run: (canceled) => writePolicy(subject, base, policy(), canceled, (current) => {
      fill(conflict, diff('Changes by the other client', base, current));
      base = current;
      compare();
      return 'Review its changes, then choose Add to add the user to the current policy.';
    }),
  });
  show('people', { region: subject.region }).then(({ people }) => fill(suggestions, people.map((/** @type {string} */ value) => h('option', { value }))), requestError);
});
