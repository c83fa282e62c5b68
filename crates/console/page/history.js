// A key's history from the Regions' logs: who did what, when, and with which effects.

import { diff } from './diff.js';
import { fill, h, redraw } from './dom.js';
import { many, moment, sentence, spaced } from './format.js';
import { pastState } from './past.js';
import { saveParameters } from './route.js';
import { requestError, show } from './server.js';
import { watch } from './store.js';
import { card, queryError } from './widgets.js';

/** @import { Route } from './route.js' */
/** @import { Result } from './store.js' */

/**
 * A log entry. Only the history of a multi-Region key has `sent`, `received` and `cause`.
 * @typedef {{ region: string, index: number, at_ms: number, caller: string | null, command: string, events: any[],
 *   sent?: { to: string, what: string, state: 'received' | 'pending' | 'no-effect' | 'unknown', received_at: number | null }[],
 *   received?: { from: string, number: number, sent_at: number | null }[],
 *   cause?: { region: string, index: number } | null }} Entry
 *
 * The newest entries first. `older` continues them with those of the page's Region alone.
 * @typedef {{ entries: Entry[], older?: Entry[], more: boolean, regions: { region: string, begins: number, gaps: any[], error: string | null }[] }} History
 */

/** Returns what identifies an entry among those of all Regions. @param {{ region: string, index: number | null }} entry */
export const entryId = ({ region, index }) => `${region}/${index}`;

/**
 * Returns a function that fetches a key's newest entry as text. Concurrent calls share one request.
 * @param {string} region
 * @param {string} id
 */
export function newestEntry(region, id) {
  /** @type {Promise<string> | undefined} */
  let shared;
  return (/** @type {AbortSignal} */ signal) => {
    // Only calls of the same task share it: a request that is already in flight may miss a later write.
    if (!shared) setTimeout(() => (shared = undefined));
    shared ??= show('history', { region, key_id: id, limit: 1 }, signal).then(({ entries }) => (entries.length ? JSON.stringify(entries) : String(performance.now())));
    return shared;
  };
}

/**
 * @param {string} name
 * @param {any} value
 * @returns {string}
 */
function valueInWords(name, value) {
  if (name.endsWith('_ms')) return moment(value);
  if (Array.isArray(value)) return value.map((item) => valueInWords('', item)).join(', ');
  if (value && typeof value === 'object') return value.id ?? value.operation ?? JSON.stringify(value);
  // The first digits of a material's ID distinguish it from the others.
  return String(value).replace(/^([0-9a-f]{16})[0-9a-f]{48}$/, '$1…');
}

/** @param {any} event */
function eventRow(event) {
  const isEmpty = (/** @type {any} */ value) => value === null || value === '' || (Array.isArray(value) && !value.length);
  const members = Object.entries(event).filter(([name, value]) => !['event', 'key', 'epoch', 'policy'].includes(name) && !isEmpty(value));
  return h('li', null, h('b', null, sentence(event.event)),
    members.map(([name, value]) => h('span', { class: 'fact' }, ` · ${spaced(name.replace(/_ms$/, ''))} `, h('i', null, valueInWords(name, value)))));
}

/** @param {Entry} entry @returns {string | undefined} */
const policyOf = (entry) => entry.events.find(({ event }) => event === 'KeyPolicyPut')?.policy;

/**
 * Returns a function that shows how an entry changed the key policy. It computes each difference once.
 * @param {string} id
 * @param {AbortSignal} signal
 */
function policyChanges(id, signal) {
  /** @type {Map<string, HTMLElement>} */
  const known = new Map();
  return (/** @type {Entry} */ entry, /** @type {History} */ { entries, regions }) => {
    const { region, index } = entry;
    // A reset or a restore uses log indexes again.
    const [policy, name] = [policyOf(entry), `${entryId(entry)} ${entry.at_ms}`];
    if (policy === undefined || known.has(name)) return known.get(name);
    const element = h('div', { class: 'events' });
    known.set(name, element);
    const hasGaps = regions.some((coverage) => coverage.region === region && coverage.gaps.length);
    const earlier = !hasGaps && entries.find((other) => other.region === region && other.index < index && policyOf(other));
    const before = earlier ? Promise.resolve({ Policy: policyOf(earlier) }) : show('past', { region, key_id: id, at: index - 1 }, signal);
    before.then(({ Policy }) => fill(element, diff(`Policy changes of log entry ${index}`, Policy, policy)), (error) => {
      known.delete(name);
      if (!signal.aborted) fill(element, `Cannot compare with the previous policy: ${requestError(error).message}`);
    });
    return element;
  };
}

/**
 * Returns the list, in which each protocol entry is folded under the request that caused it.
 * @param {History} history
 * @param {string} region the Region of the page
 * @param {string} id
 * @param {ReturnType<typeof policyChanges>} policyChange
 */
function list(history, region, id, policyChange) {
  const { entries } = history;
  const loaded = new Set(entries.map(entryId));
  /** @type {Map<string, Entry[]>} */
  const effects = new Map();
  const requests = entries.filter((entry) => {
    const cause = entry.cause && entryId(entry.cause);
    if (!cause || cause === entryId(entry) || !loaded.has(cause)) return true;
    effects.set(cause, [entry, ...(effects.get(cause) ?? [])]);
    return false;
  }).filter((entry) => [entry, ...(effects.get(entryId(entry)) ?? [])].some((one) => one.region === region));

  const summary = (/** @type {Entry} */ entry) => {
    const where = entry.region === region ? '' : ` in ${entry.region}`;
    const indexes = entries.filter((other) => other.region === entry.region).map(({ index }) => index).reverse();
    return [
      h('p', null, h('span', null, h('time', null, moment(entry.at_ms)), ' ', h('b', null, entry.command), ` by ${entry.caller ?? 'Keyrum'}`,
        h('span', { class: 'soft' }, ` · log entry ${entry.index}${where}`)),
      h('button', {
        type: 'button', class: 'small', 'aria-label': `View state after log entry ${entry.index}${where}`,
        onclick: () => pastState(entry.region, id, indexes, entry.index),
      }, 'View state')),
      h('ul', { class: 'events' }, entry.events.map(eventRow)), policyChange(entry, history),
    ];
  };
  return {
    count: requests.length,
    element: h('ol', { class: 'history' }, requests.map((entry) => {
      const folded = effects.get(entryId(entry));
      return h('li', null, summary(entry), folded && h('details', null,
        h('summary', { 'data-id': entryId(entry) }, many(folded.length, 'protocol entry', 'protocol entries')),
        h('ol', { class: 'history' }, folded.map((effect) => h('li', null, summary(effect))))));
    })),
  };
}

/**
 * Returns a key's history card, and lets the sequence diagram share its query.
 * @param {Route} route
 * @param {string} id
 */
export function keyHistory({ region, parameters, signal }, id) {
  const isMultiRegion = id.startsWith('mrk-');
  const [content, status] = [h('div'), h('p', { class: 'soft' }, 'Loading…')];
  const more = h('button', { type: 'button', hidden: true, onclick: () => start(pages + 1) }, 'Load more');
  /** @type {((result: Result<History>) => void)[]} */
  const listeners = [];
  const policyChange = policyChanges(id, signal);
  let pages = 0;
  let running = new AbortController();

  /** @param {Record<string, string>} scope @param {AbortSignal} abort @returns {Promise<History>} */
  async function loadPages(scope, abort) {
    const query = { region, key_id: id, ...scope };
    let page = await show('history', query, abort);
    const entries = [...page.entries];
    for (let loaded = 1; loaded < pages && page.next !== null; loaded += 1) {
      page = await show('history', { ...query, cursor: page.next }, abort);
      entries.push(...page.entries);
    }
    return { entries, more: page.next !== null, regions: page.regions };
  }

  /** @param {AbortSignal} abort @returns {Promise<History>} */
  async function load(abort) {
    const history = await loadPages(isMultiRegion ? { all_regions: 'true' } : {}, abort);
    if (!isMultiRegion || !history.more) return history;

    // The entries of other Regions can fill all pages, and hide those of this one.
    const oldest = history.entries.findLast((entry) => entry.region === region)?.index ?? Infinity;
    const own = await loadPages({}, abort).catch((error) => void requestError(error));
    return { ...history, older: own?.entries.filter(({ index }) => index < oldest) };
  }

  /** @param {Result<History>} result */
  function draw(result) {
    const history = result.value;
    const shown = history && list({ ...history, entries: [...history.entries, ...(history.older ?? [])] }, region, id, policyChange);
    const own = history?.regions.find((candidate) => candidate.region === region);
    redraw(content, queryError(result), own?.error && h('p', { class: 'trouble' }, `Cannot read the history of ${region}: ${own.error}`), shown?.element);
    status.textContent = shown ? [
      `${many(shown.count, 'entry', 'entries')}, newest first`,
      ...((own?.begins ?? 0) > 1 ? [`the history starts at log entry ${own?.begins}`] : []),
      ...(own?.gaps ?? []).map(({ from, through }) => `log entries ${from} to ${through} are missing`),
    ].join('; ') : '';
    more.hidden = !history?.more;
    for (const listener of listeners) listener(result);
  }

  /** @param {number} wanted how many pages to keep current */
  function start(wanted) {
    pages = wanted;
    saveParameters({ pages: pages > 1 ? pages : undefined });
    running.abort();
    running = new AbortController();
    const changesWithTime = (/** @type {History} */ { regions }) => regions.some(({ error }) => error);
    watch({ regions: isMultiRegion ? undefined : [region], load, changesWithTime }, draw, AbortSignal.any([signal, running.signal]));
  }

  start(Math.max(1, Math.floor(Number(parameters.get('pages'))) || 1));
  return {
    element: card('History', [content, status, more]),
    /** @param {(result: Result<History>) => void} listener */
    onResult: (listener) => void listeners.push(listener),
  };
}
