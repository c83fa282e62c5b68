// Edits a key policy. PutKeyPolicy replaces the whole document and has no precondition, so each edit reads the policy
// when its dialog opens and again just before it writes, and stops if the two differ.

import { kmsCommand } from './commands.js';
import { afterReading, openDialog } from './dialog.js';
import { diff } from './diff.js';
import { fill, h } from './dom.js';
import { PRINCIPAL, jsonError, withUser } from './policy.js';
import { acceptShortNames } from './principal-input.js';
import { RequestError, act, ifAllowed, kms, requestError, show, whoAmI } from './server.js';
import { check, field } from './widgets.js';

/** @import { Subject } from './actions.js' */

/** @param {Subject} subject @param {AbortSignal} [signal] @returns {Promise<string>} */
export const readPolicy = async ({ region, key }, signal) => (await kms(region, 'GetKeyPolicy', { KeyId: key, PolicyName: 'default' }, signal)).Policy;

/** @param {Subject} subject @param {string} Policy */
const putCall = ({ region, key }, Policy) => ({ region, operation: 'PutKeyPolicy', input: { KeyId: key, PolicyName: 'default', Policy } });

/**
 * Returns a check that stops a request once, if the cluster finds that its new policy hides the key from the chosen
 * identity. A second attempt with the same policy passes, because the user has then seen the warning.
 * @param {string} button the label of the button that sends the request
 */
export function lockoutCheck(button) {
  let warnedOf = '';
  return async (/** @type {import('./commands.js').Call} */ { region, operation, input }) => {
    const { Arn: principal } = await whoAmI(region);
    const attempt = JSON.stringify([principal, input]);
    if (attempt === warnedOf) return;

    const warning = await act('explain', { region, question: { principal, operation, request: input } }).then(
      ({ denied_afterwards: denied }) => denied && `With this policy, ${principal} cannot call ${denied.join(' or ')}, so the console cannot show it all of the key.`,
      (error) => `Keyrum could not check what this policy denies to ${principal}: ${requestError(error).message}.`);
    if (!warning) return;
    warnedOf = attempt;
    throw new RequestError(`Nothing was saved yet. ${warning} Choose ${button} again to apply the policy.`);
  };
}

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
 * @param {string | undefined} base `undefined` if the identity may not read the stored policy
 * @param {string} policy
 * @param {AbortSignal} canceled
 * @param {(current: string) => string} onConflict returns what the user can do
 */
async function writePolicy(subject, base, policy, canceled, onConflict) {
  const before = await latestWrites(subject);
  const current = base && await readPolicy(subject);
  canceled.throwIfAborted();
  if (current && current !== base) throw new RequestError(`Nothing was saved, because another client has changed the key policy. ${onConflict(current)}`, 'Conflict');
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
  let base = await ifAllowed(readPolicy(subject, signal));
  const editor = h('textarea', { rows: 14, class: 'code', value: base ?? '', spellcheck: false, required: true });
  const [conflict, changes] = [h('div', { class: 'conflict' }), h('div')];
  const compare = () => {
    editor.setCustomValidity(jsonError(editor.value));
    fill(changes, base && diff('Changes to save', base, editor.value));
  };
  const onConflict = (/** @type {string} */ current) => {
    const restart = () => {
      editor.value = current;
      fill(conflict);
      compare();
      update();
      editor.focus();
    };
    fill(conflict, diff('Changes by the other client', base ?? '', current),
      h('button', { type: 'button', onclick: restart }, 'Start again from the current policy'),
      check(h('input', { type: 'checkbox', required: true }), 'Replace the current policy with my version, as shown under “Changes to save”'));
    base = current;
    compare();
    conflict.scrollIntoView({ block: 'nearest' });
    return 'Start again from the current policy, or confirm that your version replaces it.';
  };
  const checkLockout = lockoutCheck('Save');
  editor.addEventListener('input', compare);
  compare();
  const update = openDialog({
    title: 'Change the key policy', verb: 'Save', large: true,
    body: [field('Policy', editor, base ? undefined : 'You may not read the current policy. What you enter replaces all of it'), conflict, changes],
    words: 'The new policy takes effect on every node at the same position in the Region’s Raft log.',
    command: () => kmsCommand(putCall(subject, editor.value)),
    run: async (canceled) => {
      const policy = editor.value;
      await checkLockout(putCall(subject, policy));
      return writePolicy(subject, base, policy, canceled, onConflict);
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
