// Small elements that several views share.

import { denialLink } from './denials.js';
import { byId, fill, h, redraw, setText } from './dom.js';
import { watch } from './store.js';

/** @import { Command } from './commands.js' */
/** @import { Part } from './dom.js' */
/** @import { Query, Result } from './store.js' */

/** The label and the colour of each key state and connection state. @type {Record<string, [string, string]>} */
const STATES = {
  Enabled: ['Enabled', 'good'], CONNECTED: ['Connected', 'good'],
  Disabled: ['Disabled', 'idle'], DISCONNECTED: ['Disconnected', 'idle'], Deleted: ['Deleted', 'idle'],
  Unavailable: ['Unavailable', 'bad'], FAILED: ['Failed', 'bad'],
  CONNECTING: ['Connecting', 'pending'], DISCONNECTING: ['Disconnecting', 'pending'], PendingImport: ['Pending import', 'pending'],
  PendingDeletion: ['Pending deletion', 'pending'], PendingReplicaDeletion: ['Pending replica deletion', 'pending'],
};

export const USAGES = /** @type {Record<string, string>} */ ({
  ENCRYPT_DECRYPT: 'Encrypt and decrypt', SIGN_VERIFY: 'Sign and verify', GENERATE_VERIFY_MAC: 'Generate and verify MAC',
  KEY_AGREEMENT: 'Key agreement', ENCAPSULATE_DECAPSULATE: 'Encapsulate and decapsulate',
});

/** Returns an operation's name, which a narrow column breaks between its words. @param {string} name */
export const breakable = (name) => name.split(/(?=[A-Z])/).flatMap((word) => [word, h('wbr')]);

/**
 * Returns a form's submit button. It ignores the second click of a double click, which would confirm a warning or a
 * step that the user has not seen.
 * @param {string} label
 * @param {boolean} [danger]
 */
export const submitButton = (label, danger) => h('button', {
  type: 'submit', class: danger ? 'main danger' : 'main', onclick: (/** @type {MouseEvent} */ event) => event.detail < 2,
}, label);

/** @param {string} state */
export function badge(state) {
  const [label, colour] = STATES[state] ?? [state, 'pending'];
  return h('span', { class: `badge ${colour}`, 'data-state': state }, label);
}

/**
 * Returns a list of names and values. Rows without a value are skipped.
 * @param {[string, Part | Part[]][]} pairs
 */
export const facts = (pairs) => h('dl', { class: 'facts' }, pairs.filter(([, value]) => value).map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value))));

/**
 * @template T
 * @param {T[]} items
 * @param {(item: T) => Part | Part[]} row
 */
export const rows = (items, row) => (items.length ? h('ul', { class: 'rows' }, items.map((item) => h('li', null, row(item)))) : h('p', { class: 'soft' }, 'None'));

/**
 * @param {string} label
 * @param {HTMLElement} input
 * @param {string} [hint]
 */
export const field = (label, input, hint) => h('label', null, label, input, hint ? h('small', null, hint) : null);

/** @param {HTMLInputElement} input @param {...Part} label */
export const check = (input, ...label) => h('label', { class: 'check' }, input, h('span', null, ...label));

/**
 * Returns a small button that changes something. A read-only console hides it.
 * @param {string} label
 * @param {string} subject completes the label for screen readers
 * @param {() => unknown} onclick
 */
export const smallAction = (label, subject, onclick) => h('button', { type: 'button', class: 'small acts', 'aria-label': `${label} ${subject}`.trim(), onclick }, label);

/**
 * @param {string} subject
 * @param {() => string} text
 * @param {string} [label]
 */
export function copyButton(subject, text, label = 'Copy') {
  const button = h('button', { type: 'button', class: 'small copy', 'aria-label': `${label} ${subject}` }, label);
  button.addEventListener('click', async () => {
    let copied = true;
    try {
      await navigator.clipboard.writeText(text());
    } catch {
      // The Clipboard API needs localhost or HTTPS.
      const source = h('textarea', { value: text(), readOnly: true });
      button.after(source);
      source.select();
      copied = document.execCommand('copy');
      source.remove();
      button.focus();
    }
    setText(button, copied ? 'Copied' : 'Cannot copy');
    setTimeout(() => setText(button, label), 2000);
  });
  return button;
}

/** @param {string} subject @param {string} text */
export const copyable = (subject, text) => h('span', { class: 'copyable' }, h('code', null, text), copyButton(subject, () => text));

/** The tool that was chosen last. */
let chosenTool = 'AWS CLI';

/**
 * Returns a command with a copy button.
 * @param {Command} command
 */
export function commandBox(command) {
  const tools = typeof command === 'string' ? [] : Object.keys(command);
  const code = h('code', { tabIndex: 0 });
  const hint = h('small');
  let text = '';
  const draw = () => {
    text = typeof command === 'string' ? command : command[chosenTool];
    // An option must not wrap at its dashes.
    fill(code, text.split(/(?<= )(--[a-z-]{1,34})/).map((part, nth) => (nth % 2 ? h('span', null, part) : part)));
    const variables = new Set([...text.matchAll(/"\$\{([A-Z_]+):\?\}"|os\.environ\["([A-Z_]+)"\]/g)].map((match) => match[1] ?? match[2]));
    const file = /=fileb:\/\/(\w+)|=open\("(\w+)"/.exec(text);
    fill(hint, variables.size > 0 && `First export ${new Intl.ListFormat('en-GB').format(variables)} in your terminal. `, file && `The command reads binary data from the file “${file[1] ?? file[2]}”.`);
    for (const [nth, button] of choices.entries()) button.setAttribute('aria-pressed', String(tools[nth] === chosenTool));
  };
  const choices = tools.map((tool) => h('button', {
    type: 'button', class: 'small',
    onclick: () => {
      chosenTool = tool;
      draw();
    },
  }, tool));
  draw();
  return h('div', { class: 'command' }, h('div', null, h('span', { class: 'soft' }, 'Equivalent command'), choices, copyButton('the command', () => text)), code, hint);
}

/** The space around an action's message, and the height of its first line, in pixels. */
const [MESSAGE_GAP, MESSAGE_HEIGHT_MIN] = [16, 52];

/**
 * Keeps the messages of actions from covering an element. A message that does not fit below the element goes to the
 * side that has more room, and scrolls if that is too little.
 * @param {HTMLElement} element
 * @param {AbortSignal} signal
 */
export function keepUncovered(element, signal) {
  const box = byId('said');
  const place = () => {
    const { top, bottom } = element.getBoundingClientRect();
    const [above, below] = [top, innerHeight - bottom].map((room) => room - 2 * MESSAGE_GAP);
    const isInTheWay = !signal.aborted && top < innerHeight && below < box.scrollHeight;
    box.style.bottom = isInTheWay && above > Math.max(below, MESSAGE_HEIGHT_MIN) ? `${innerHeight - top + MESSAGE_GAP}px` : '';
    box.style.maxHeight = isInTheWay ? `${Math.max(above, below, MESSAGE_HEIGHT_MIN)}px` : '';
  };
  // An observer must not resize its own target within a frame.
  const observer = new ResizeObserver(() => requestAnimationFrame(place));
  for (const observed of [box, document.body]) observer.observe(observed);
  for (const event of ['scroll', 'resize']) addEventListener(event, place, { signal });
  signal.addEventListener('abort', () => {
    observer.disconnect();
    place();
  });
}

let hideTimer = 0;

/**
 * Reports the result of an action, with its equivalent command.
 * @param {Part | Part[]} message
 * @param {{ bad?: boolean, command?: Command }} [options]
 */
export function notify(message, { bad = false, command } = {}) {
  const box = byId('said');
  const hide = () => {
    redraw(box);
    box.className = '';
  };
  const hideUnlessInUse = () => {
    if (box.matches(':hover, :focus-within')) hideTimer = setTimeout(hideUnlessInUse, 2000);
    else hide();
  };
  redraw(box, h('p', { role: bad ? 'alert' : undefined }, message), command ? commandBox(command) : null,
    h('button', { type: 'button', class: 'small', 'aria-label': 'Close this message', onclick: hide }, '✕'));
  box.className = bad ? 'shown failed' : 'shown';
  clearTimeout(hideTimer);
  if (!bad) hideTimer = setTimeout(hideUnlessInUse, 12_000);
}

/**
 * Returns the message of a failed query, which also says whether older data is still shown.
 * @param {Result<unknown>} result
 */
export const queryError = ({ value, error }) => error && h('p', { class: 'trouble' }, error.message, denialLink(error), value === undefined ? '' : ' The data below may be out of date.');

/**
 * Returns an element that shows a query's current result.
 * @template T
 * @param {Query<T>} query
 * @param {(value: T) => Part | Part[]} render
 * @param {AbortSignal} signal
 */
export function live(query, render, signal) {
  const element = h('div', null, h('p', { class: 'soft' }, 'Loading…'));
  watch(query, (result) => redraw(element, queryError(result), result.value === undefined ? null : render(result.value)), signal);
  return element;
}

/**
 * @param {string} title
 * @param {Part | Part[]} content
 * @param {...Part} buttons
 */
export const card = (title, content, ...buttons) => h('section', { class: 'card', 'aria-label': title },
  h('header', null, h('h2', null, title), buttons.some(Boolean) && h('div', { class: 'buttons' }, buttons)), content);

/**
 * Returns the legend of a chart.
 * @param {string} label
 * @param {[string, string][]} items the class that draws each symbol, and its meaning
 */
export const legend = (label, items) => h('ul', { class: 'legend', 'aria-label': label }, items.map(([kind, meaning]) => h('li', null, h('i', { class: kind }), meaning)));
