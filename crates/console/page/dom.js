// Elements, and how values read. Text that somebody wrote becomes text nodes and property values, never markup.

/**
 * What an element holds; nothing is left out.
 * @typedef {Node | string | number | null | undefined | false} Part
 */

/**
 * An element with properties, attributes (`role`, `aria-…`, `data-…`) and handlers (`onclick`).
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Record<string, any> | null} [own]
 * @param {...(Part | Part[])} parts
 * @returns {HTMLElementTagNameMap[T]}
 */
export function h(tag, own, ...parts) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(own ?? {})) {
    if (value === undefined || value === null) continue;
    if (name.includes('-') || ['role', 'for', 'scope', 'list', 'colspan'].includes(name)) made.setAttribute(name, String(value));
    else if (name === 'class') made.className = value;
    else /** @type {any} */ (made)[name] = value;
  }
  fill(made, ...parts);
  return made;
}

/**
 * Puts parts in place of all that an element holds.
 * @template {Element} E
 * @param {E} element
 * @param {...(Part | Part[])} parts
 * @returns {E}
 */
export function fill(element, ...parts) {
  const shown = parts.flat().filter((part) => part !== null && part !== undefined && part !== false);
  element.replaceChildren(...shown.map((part) => (typeof part === 'number' ? String(part) : /** @type {Node | string} */ (part))));
  return element;
}

/**
 * Changes an element's text only if it says something else, so that a selection and a reader's place stay.
 * @param {Element} element
 * @param {string} text
 */
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/**
 * @param {string} id
 * @returns {HTMLElement}
 */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no element #${id}`);
  return found;
}

const two = (/** @type {number} */ number) => String(number).padStart(2, '0');

/**
 * A moment as people compare it with a log: UTC, such as 2026-01-31 12:00:00.
 * @param {number} ms
 */
export function moment(ms) {
  const at = new Date(ms);
  if (Number.isNaN(at.getTime())) return '–';
  return `${at.toISOString().slice(0, 10)} ${at.toISOString().slice(11, 19)}`;
}

/**
 * The API gives seconds.
 * @param {number | undefined} seconds
 */
export const date = (seconds) => (seconds === undefined ? '–' : moment(seconds * 1000));

/**
 * The time of day by this machine.
 * @param {number} ms
 */
export function clock(ms) {
  const at = new Date(ms);
  return `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
}

/**
 * A stretch of time in its largest units.
 * @param {number} ms
 */
export function length(ms) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 10_000) return `${(ms / 1000).toFixed(1)} s`;
  const seconds = Math.round(ms / 1000);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86_400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`;
  const days = Math.floor(seconds / 86_400);
  return days === 1 ? '1 day' : `${count(days)} days`;
}

/** @param {number} number */
export const count = (number) => number.toLocaleString('en-US');

/**
 * @param {number} number
 * @param {string} one
 * @param {string} [more]
 */
export const many = (number, one, more = `${one}s`) => `${count(number)} ${number === 1 ? one : more}`;

/**
 * A command; one that there is in several languages, by their names.
 * @typedef {string | Record<string, string>} Line
 */

/** The language that was chosen last. */
let language = 'AWS CLI';

/**
 * A command that can be copied.
 * @param {Line} line
 */
export function command(line) {
  const languages = typeof line === 'string' ? [] : Object.keys(line);
  const text = h('code');
  let shown = '';
  const show = () => {
    shown = typeof line === 'string' ? line : line[language];
    // A word stays whole where it fits, dashes and all.
    fill(text, shown.split(' ').flatMap((word, nth) => [nth ? ' ' : null, h('span', null, word)]));
    for (const [nth, button] of choices.entries()) button.setAttribute('aria-pressed', String(languages[nth] === language));
  };
  const choices = languages.map((name) => h('button', {
    type: 'button', class: 'quiet',
    onclick: () => {
      language = name;
      show();
    },
  }, name));
  const copy = h('button', {
    type: 'button', class: 'quiet', 'aria-label': 'Copy the command',
    onclick: async () => {
      try {
        await navigator.clipboard.writeText(shown);
        say(copy, 'Copied');
      } catch {
        // Where the browser does not let pages do it, the line is selected.
        getSelection()?.selectAllChildren(text);
      }
    },
  }, 'Copy');
  show();
  return h('div', { class: 'command' }, text, h('div', null, choices, copy));
}

let hiding = 0;

/**
 * Tells what came of something, and the command that does it too.
 * @param {string} words
 * @param {{ bad?: boolean, line?: Line }} [more]
 */
export function tell(words, { bad = false, line } = {}) {
  const close = h('button', { type: 'button', class: 'quiet', 'aria-label': 'Close this message', onclick: hush }, '✕');
  const box = fill(byId('said'), h('p', { role: bad ? 'alert' : undefined }, words), line ? command(line) : null, close);
  box.className = bad ? 'shown bad' : 'shown';
  clearTimeout(hiding);
  if (!bad) hiding = setTimeout(hush, 12_000);
}

export function hush() {
  clearTimeout(hiding);
  const box = fill(byId('said'));
  box.className = '';
}
