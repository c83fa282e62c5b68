// Shows the differences between two policy documents, line by line.

import { h } from './dom.js';

/** Unchanged lines that are shown around a change. */
const CONTEXT = 3;

/** Returns a document's lines in one format, so that whitespace is no difference. @param {string} text */
function linesOf(text) {
  try {
    return JSON.stringify(JSON.parse(text), null, 2).split('\n');
  } catch {
    return text.split('\n');
  }
}

/**
 * Returns the edit script of the longest common subsequence. A trailing comma is no difference.
 * @param {string[]} before
 * @param {string[]} after
 */
function compare(before, after) {
  const [old, now] = [before, after].map((lines) => lines.map((line) => line.replace(/,$/, '')));
  const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(now.length + 1));
  for (let i = old.length - 1; i >= 0; i -= 1) {
    for (let j = now.length - 1; j >= 0; j -= 1) {
      common[i][j] = old[i] === now[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  /** @type {{ sign: string, line: string }[]} */
  const script = [];
  for (let [i, j] = [0, 0]; i < old.length || j < now.length;) {
    const sign = old[i] === now[j] ? ' ' : j === now.length || (i < old.length && common[i + 1][j] >= common[i][j + 1]) ? '-' : '+';
    script.push({ sign, line: sign === '-' ? before[i] : after[j] });
    if (sign !== '+') i += 1;
    if (sign !== '-') j += 1;
  }
  return script;
}

/**
 * @param {string} title
 * @param {string} before
 * @param {string} after
 */
export function diff(title, before, after) {
  const script = compare(linesOf(before), linesOf(after));
  const isShown = script.map((_, nth) => script.slice(Math.max(0, nth - CONTEXT), nth + CONTEXT + 1).some(({ sign }) => sign !== ' '));
  const lines = script.map(({ sign, line }, nth) => {
    if (isShown[nth]) return h(sign === '+' ? 'ins' : sign === '-' ? 'del' : 'span', null, `${sign} ${line}`);
    return nth === 0 || isShown[nth - 1] ? h('span', { class: 'soft' }, '  …') : null;
  });
  return h('div', { class: 'diff' }, h('h3', null, title),
    isShown.includes(true) ? h('pre', { tabIndex: 0, role: 'group', 'aria-label': title }, lines) : h('p', { class: 'soft' }, 'No changes'));
}
