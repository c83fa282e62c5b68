// What the Region's log knows of a key: who did what, when, and what came of it.

import { fill, h, many, moment } from './dom.js';
import { pastState } from './past.js';
import { Refusal, show } from './server.js';

const spaced = (/** @type {string} */ name) => name.replace(/(?<=[a-z])(?=[A-Z])|_/g, ' ').toLowerCase();

/**
 * @param {string} name
 * @param {any} value
 * @returns {string}
 */
function read(name, value) {
  if (name.endsWith('_ms')) return moment(value);
  if (Array.isArray(value)) return value.map((one) => read('', one)).join(', ');
  if (value && typeof value === 'object') return value.id ?? JSON.stringify(value);
  // The first digits of a material's id tell it from others.
  return String(value).replace(/^([0-9a-f]{16})[0-9a-f]{48}$/, '$1…');
}

/** @param {any} event */
function happened(event) {
  const says = (/** @type {any} */ value) => value !== null && value !== '' && !(Array.isArray(value) && !value.length);
  const told = Object.entries(event).filter(([member, value]) => !['event', 'key', 'epoch'].includes(member) && says(value));
  const words = spaced(event.event);
  return h('li', null, h('b', null, words[0].toUpperCase() + words.slice(1)),
    told.map(([member, value]) => h('span', { class: 'fact' }, h('i', null, spaced(member.replace(/_ms$/, ''))), ` ${read(member, value)}`)));
}

/**
 * @param {HTMLElement} place
 * @param {string} region
 * @param {string} id
 */
export async function history(place, region, id) {
  const list = h('ol', { class: 'history' });
  const more = h('button', { type: 'button', onclick: () => load() }, 'Load more');
  const told = h('p', { class: 'soft' });
  fill(place, list, told, more);
  let from = 0;
  let found = 0;
  /** @type {number[]} */
  const entries = [];

  async function load() {
    more.disabled = true;
    try {
      const page = await show('history', { region, key_id: id, from });
      found += page.entries.length;
      for (const entry of page.entries) {
        entries.push(entry.index);
        list.prepend(h('li', null,
          h('p', null, h('time', null, moment(entry.at_ms)), ' ', h('b', null, entry.command), ' by ', h('span', { class: 'caller' }, entry.caller ?? 'Keyrum'),
            h('span', { class: 'soft' }, ` · log entry ${entry.index}`),
            h('button', { type: 'button', class: 'quiet', 'aria-label': `View the key after log entry ${entry.index}`, onclick: () => pastState(region, id, entries, entry.index) }, 'View state')),
          h('ul', null, entry.events.map(happened))));
      }
      from = page.next ?? from;
      more.hidden = page.next === null;
      const since = page.begins > 1 ? `; the history starts at log entry ${page.begins}` : '';
      fill(told, `${many(found, 'entry', 'entries')}, newest first${since}`);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(told, error.message);
      more.hidden = false;
    }
    more.disabled = false;
  }
  await load();
}
