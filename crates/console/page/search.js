// The search box, the page buttons and the sortable headings of a table of keys. All keep their state in the address.

import { fill, h } from './dom.js';
import { count, many } from './format.js';
import { address, currentAddress, saveParameters } from './route.js';

/** @import { Part } from './dom.js' */
/** @import { Route } from './route.js' */

/** @typedef {{ keys: any[], found: number, all: number, rows: number }} KeysPage */

const NEWEST_FIRST = '-created';

/**
 * Calls `start` for the first search and again for each later one, after aborting the previous search's signal.
 * @param {string} label
 * @param {[string, string]} nouns singular and plural
 * @param {Route} route
 * @param {(query: { search: string, sort: string, from: number }, signal: AbortSignal) => void} start
 */
export function searchBar(label, nouns, { region, parameters, signal }, start) {
  let from = Math.max(0, Math.floor(Number(parameters.get('from'))) || 0);
  /** A column, with a minus sign for descending order. */
  let sort = parameters.get('sort') ?? NEWEST_FIRST;
  let rows = 0;
  let typing = 0;
  let running = new AbortController();
  const go = (/** @type {number} */ to) => {
    if (signal.aborted) return;
    from = to;
    running.abort();
    running = new AbortController();
    saveParameters({ search: input.value, sort: sort === NEWEST_FIRST ? undefined : sort, from });
    start({ search: input.value, sort, from }, AbortSignal.any([signal, running.signal]));
  };
  const input = h('input', {
    type: 'search', placeholder: 'Alias, ID, ARN, tag, description or account', 'aria-label': label, spellcheck: false, value: parameters.get('search') ?? '',
    oninput: () => {
      clearTimeout(typing);
      saveParameters({ search: input.value, from: 0 });
      typing = setTimeout(() => go(0), 150);
    },
  });
  const status = h('p', { class: 'soft', role: 'status' });
  const [previous, next] = [-1, 1].map((direction) => {
    const button = h('button', { type: 'button', hidden: true, onclick: () => button.ariaDisabled || go(Math.max(0, from + direction * rows)) }, direction < 0 ? 'Previous' : 'Next');
    return button;
  });
  queueMicrotask(() => go(from));
  return {
    element: h('div', { class: 'tools' }, input, status, h('div', { class: 'pages' }, previous, next)),

    /**
     * Returns a heading that sorts by its column, and reverses the order if it does so already.
     * @param {string} text
     * @param {string} column
     */
    heading: (text, column) => h('th', { scope: 'col', 'aria-sort': sort === column ? 'ascending' : sort === `-${column}` ? 'descending' : undefined },
      h('button', {
        type: 'button', 'aria-label': `Sort by ${text}`,
        onclick: () => {
          sort = sort === column ? `-${column}` : column;
          go(0);
        },
      }, text)),

    /** @param {KeysPage} page */
    update(page) {
      rows = page.rows;
      const last = from + page.keys.length;
      const total = `${many(page.found, ...nouns)}${input.value.trim() ? ` found among ${many(page.all, 'key')}` : ''}`;
      const elsewhere = /^arn:[\w-]+:kms:([\w-]+):/.exec(input.value.trim())?.[1] ?? region;
      fill(status, page.found > rows ? `${count(from + 1)} to ${count(last)} of ${total}` : total,
        elsewhere !== region && ['. ', h('a', { href: address([currentAddress().view, elsewhere], { search: input.value }) }, `Search ${elsewhere}, the Region of this ARN`)]);
      previous.hidden = next.hidden = page.found <= rows;
      previous.ariaDisabled = from === 0 ? 'true' : null;
      next.ariaDisabled = last >= page.found ? 'true' : null;
      // The keys of this page have been deleted.
      if (from > 0 && !page.keys.length) go(0);
    },
  };
}

/**
 * @param {string} kind
 * @param {(string | HTMLElement)[]} headings
 * @param {HTMLElement} body
 */
export const table = (kind, headings, body) => h('div', { class: 'wide card' },
  h('table', { class: kind }, h('thead', null, h('tr', null, headings.map((heading) => (typeof heading === 'string' ? h('th', { scope: 'col' }, heading) : heading)))), body));

/** @param {number} columns @param {Part | Part[]} text */
export const emptyRow = (columns, text) => h('tr', null, h('td', { colspan: columns, class: 'none' }, text));
