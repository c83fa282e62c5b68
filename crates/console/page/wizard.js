// The Create key page, which has the steps of the AWS console. The address names the draft and the step, so that the
// browser's Back button moves between steps.

import { requireUnused, withPrefix } from './aliases.js';
import { kmsCommand } from './commands.js';
import { denialLink } from './denials.js';
import { writeError } from './dialog.js';
import { fill, h } from './dom.js';
import { creationCalls, firstIncompleteStep, loadDraft, saveDraft } from './draft.js';
import { lockoutCheck } from './policy-edit.js';
import { address, keyAddress } from './route.js';
import { kms, requestError } from './server.js';
import { unavailable } from './store.js';
import { notify, submitButton } from './widgets.js';
import { STEPS } from './wizard-steps.js';

/** @import { Route } from './route.js' */

const LABELS_STEP = 1;

/**
 * @param {HTMLElement} main
 * @param {Route} route its path can name the custom key store for the key
 */
export function wizardView(main, { region, path: [store = ''], parameters, signal }) {
  const id = parameters.get('draft') ?? Date.now().toString(36);
  const draft = loadDraft(id, region);
  if (draft.isCreated) {
    // The browser's Back button has led to a step of a key that exists.
    location.replace(address(['keys', region]));
    return;
  }
  const step = Math.max(0, Math.min(Math.floor(Number(parameters.get('step'))) - 1 || 0, STEPS.length - 1, firstIncompleteStep(draft)));
  const isLast = step === STEPS.length - 1;
  const addressOf = (/** @type {number} */ nth) => address(['create', region], { draft: id, step: nth + 1 });
  history.replaceState(null, '', addressOf(step));

  const save = () => saveDraft(id, draft);
  const checkLockout = lockoutCheck('Create key');
  /** @type {(() => void)[]} */
  const commits = [];
  const leave = () => {
    for (const commit of commits) commit();
    save();
  };
  signal.addEventListener('abort', leave);
  addEventListener('pagehide', leave, { signal });
  // Back and Next open the step at once, so that a second click cannot reach the step that is being left.
  const go = (/** @type {number} */ nth) => {
    history.pushState(null, '', addressOf(nth));
    dispatchEvent(new HashChangeEvent('hashchange'));
  };

  async function checkAlias() {
    const down = unavailable(region);
    if (down) throw down;
    await requireUnused(region, withPrefix(draft.alias));
  }

  async function create() {
    const policy = /** @type {HTMLTextAreaElement} */ (form.elements.namedItem('policy')).value;
    const [creation, naming] = creationCalls(draft, region, policy);
    await checkAlias();
    await checkLockout(creation);
    // The user may have canceled during the checks.
    if (signal.aborted) return;
    const { KeyMetadata: key } = await kms(region, creation.operation, creation.input);
    draft.isCreated = true;
    save();
    const input = { ...naming.input, TargetKeyId: key.KeyId };
    try {
      await kms(region, naming.operation, input);
      notify(`Created ${withPrefix(draft.alias)}`, { command: kmsCommand(creation, naming) });
    } catch (error) {
      notify(`The key was created, but creating its alias failed: ${writeError(requestError(error))}`, { bad: true, command: kmsCommand({ ...naming, input }) });
    }
    if (!signal.aborted) location.replace(keyAddress(region, key.AWSAccountId, key.KeyId));
  }

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (next.ariaDisabled) return;
    setBusy(true);
    fill(failure);
    try {
      if (isLast) return await create();
      if (step === LABELS_STEP) await checkAlias();
      if (!signal.aborted) go(step + 1);
    } catch (thrown) {
      const error = requestError(thrown);
      fill(failure, error.unknown ? `${error.message} The key may have been created. Check the list of keys before you retry.` : error.message, denialLink(error));
      if (error.code === 'AliasExists') document.getElementById('alias')?.focus();
    } finally {
      setBusy(draft.isCreated);
    }
  }

  const failure = h('p', { class: 'trouble', role: 'alert' });
  const next = submitButton(isLast ? 'Create key' : 'Next');
  const setBusy = (/** @type {boolean} */ isBusy) => void (next.ariaDisabled = isBusy ? 'true' : null);
  const [title, render] = STEPS[step];
  const form = h('form', { class: 'card wizard', onsubmit, oninput: save },
    h('h2', { tabIndex: -1, 'data-start': '' }, title),
    h('div', { class: 'step' }, render({ draft, region, store, save, setBusy, beforeLeave: (commit) => commits.push(commit), signal })), failure,
    h('div', { class: 'end' }, h('a', { class: 'button', href: address(['keys', region]) }, 'Cancel'),
      step > 0 && h('button', { type: 'button', onclick: () => go(step - 1) }, 'Back'), next));
  fill(main, h('p', { class: 'back' }, h('a', { href: address(['keys', region]) }, `Keys in ${region}`)),
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Create key')),
    h('div', { class: 'making' },
      h('ol', { class: 'steps' }, STEPS.map(([label], nth) => h('li', { 'aria-current': nth === step ? 'step' : undefined, class: nth < step ? 'done' : '' }, label))), form));
}
