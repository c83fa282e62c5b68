// Dialogs that perform one action and show its equivalent command.

import { kmsCommand } from './commands.js';
import { denialLink } from './denials.js';
import { fill, h, rememberFocus } from './dom.js';
import { RequestError, kms, requestError } from './server.js';
import { invalidate } from './store.js';
import { commandBox, notify, submitButton } from './widgets.js';

/** @import { Command } from './commands.js' */
/** @import { Part } from './dom.js' */

/** Ends the reads of the dialog that is about to open. */
let opening = new AbortController();

addEventListener('hashchange', () => opening.abort());

/**
 * Opens a modal dialog, and returns the focus afterwards even if the view was redrawn meanwhile.
 * @param {Record<string, any>} properties
 * @param {...Part} content
 */
export function openModal(properties, ...content) {
  opening.abort();
  const restoreFocus = rememberFocus(document);
  const dialog = h('dialog', properties, ...content);
  // A dialog belongs to the view that opened it.
  const close = () => dialog.close();
  addEventListener('hashchange', close);
  dialog.addEventListener('close', () => {
    removeEventListener('hashchange', close);
    dialog.remove();
    restoreFocus();
  });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Returns the message of a failed write. @param {RequestError} error */
export const writeError = (error) => (error.unknown
  ? `${error.message} The outcome is unknown: the change may have been applied, or may be applied later. Check before you retry.` : error.message);

/** Returns the message of a failed action, and the link that explains a denial. @param {unknown} thrown */
const failureOf = (thrown) => [writeError(requestError(thrown)), denialLink(requestError(thrown))];

/**
 * @typedef {{ title: string, words?: Part, body?: Part | Part[], verb: string, danger?: boolean, large?: boolean }} DialogContent
 *
 * The result of an action whose first request succeeded and must not be repeated.
 * @typedef {{ message: string, remaining: Command }} PartialFailure
 */

/**
 * Opens a form that runs an action. An error stays in the dialog, together with what the user entered.
 * @param {DialogContent & { command: () => Command | undefined, run: (canceled: AbortSignal) => Promise<string | PartialFailure> }} action
 *   `run` returns the message for success. If it reads before it writes, it checks `canceled` between the two
 * @returns {() => void} updates the command after a change that is not an input event
 */
export function openDialog({ title, words, body, verb, danger, large, command, run }) {
  const failure = h('p', { class: 'trouble', role: 'alert' });
  const shown = h('div');
  const submit = submitButton(verb, danger);
  const cancellation = new AbortController();
  const cancel = () => {
    cancellation.abort(new RequestError('Nothing was changed, because you canceled the action.', 'Canceled'));
    dialog.close();
  };
  const form = h('form', { method: 'dialog' },
    h('h2', null, title), words ? h('p', { class: 'soft' }, words) : null, body, shown,
    h('footer', null, failure, h('div', { class: 'end' }, h('button', { type: 'button', onclick: cancel }, 'Cancel'), submit)));
  const update = () => {
    const current = command();
    fill(shown, current && commandBox(current));
  };
  form.addEventListener('input', update);
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    // A disabled button would lose the focus.
    if (submit.ariaDisabled) return;
    submit.ariaDisabled = 'true';
    fill(failure);
    const used = command();
    try {
      const done = await run(cancellation.signal);
      dialog.close();
      if (typeof done === 'string') notify(done, { command: used });
      else notify(done.message, { bad: true, command: done.remaining });
    } catch (error) {
      const message = failureOf(error);
      fill(failure, message);
      if (dialog.open) update();
      else notify(message, { bad: true, command: used });
    } finally {
      submit.ariaDisabled = null;
      invalidate();
    }
  });
  update();
  const dialog = openModal({ 'aria-label': title, class: large ? 'large' : '' }, form);
  // A file field sends the same event when its picker is dismissed.
  dialog.addEventListener('cancel', (event) => event.target === dialog && cancel());
  // The command is focusable because it scrolls, but the user starts at a field or a button.
  if (shown.contains(document.activeElement)) /** @type {HTMLElement} */ (danger ? submit.previousSibling : submit).focus();
  return update;
}

/**
 * Opens a dialog for one KMS request.
 * @param {DialogContent & { region: string, done: string, operation: string | (() => string), input: () => Record<string, any>,
 *   shownInput?: () => Record<string, any>, verify?: () => Promise<void> }} action
 *   `shownInput` replaces secrets for the command, and `verify` throws to stop the request
 */
export function openKmsDialog({ region, operation, input, shownInput = input, verify, done, ...content }) {
  const name = () => (typeof operation === 'string' ? operation : operation());
  return openDialog({
    ...content,
    command: () => kmsCommand({ region, operation: name(), input: shownInput() }),
    run: async (canceled) => {
      const [chosen, request] = [name(), input()];
      await verify?.();
      canceled.throwIfAborted();
      await kms(region, chosen, request);
      return done;
    },
  });
}

/**
 * Returns a check that rereads a value before a write, and stops the write if another client has changed the value. A
 * second attempt passes, because the user has then seen the new value.
 * @template T
 * @param {string} subject
 * @param {T} seen
 * @param {() => Promise<T>} read
 * @param {(value: T) => string} describe
 */
export function unchanged(subject, seen, read, describe) {
  let expected = seen;
  return async () => {
    const current = await read();
    if (JSON.stringify(current) === JSON.stringify(expected)) return;
    expected = current;
    throw new RequestError(`Nothing was changed, because another client has changed ${subject}. It is now ${describe(current)}. Submit again to apply your change anyway.`, 'Conflict');
  };
}

/**
 * Runs an action that needs no dialog, and reports its result.
 * @param {Command} command
 * @param {() => Promise<string>} run returns the message for success
 */
export async function perform(command, run) {
  try {
    notify(await run(), { command });
  } catch (error) {
    notify(failureOf(error), { bad: true, command });
  }
  invalidate();
}

/**
 * Opens a dialog that must first read something, and reports a failure of that read. The signal aborts when the user
 * leaves the view or opens another dialog, so that a slow read cannot open its dialog over another key's page.
 * @param {(signal: AbortSignal) => Promise<unknown>} open
 */
export async function afterReading(open) {
  opening.abort();
  opening = new AbortController();
  const { signal } = opening;
  try {
    await open(signal);
  } catch (error) {
    if (!signal.aborted) notify(failureOf(error), { bad: true });
  }
}
