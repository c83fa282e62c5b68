// The Calls page: the latest requests of all clients, as they arrive. A call has one line, which opens its details.

import { followAliases } from './call-aliases.js';
import { callFacts, failureDetails, isDenied, messageOf, viewOf } from './call-details.js';
import { fill, h, setText } from './dom.js';
import { clock, count, duration, many } from './format.js';
import { saveParameters } from './route.js';
import { emptyRow, table } from './search.js';
import { follow, requestError } from './server.js';
import { regionNames, subscribe } from './store.js';

/** @import { Part } from './dom.js' */
/** @import { Route } from './route.js' */

const ROWS_MAX = 200;

const HEADINGS = ['Call', 'Time', 'Region', 'Operation', 'Key', 'Principal', 'Result', 'Latency', 'Details'];

const RESULTS = [['', 'All results'], ['ok', 'Succeeded'], ['failed', 'Failed'], ['denied', 'Denied']];

/**
 * Returns the button that adds a row with a call's details below its line, and removes that row again.
 * @param {any} call
 */
function detailsButton(call) {
  const [text, label] = isDenied(call) ? ['Why?', `Why was ${call.operation} denied?`] : ['Details', `Details of ${call.operation}`];
  const button = h('button', { type: 'button', class: 'small', 'aria-expanded': 'false', 'aria-label': label }, text);
  button.addEventListener('click', async () => {
    const line = /** @type {HTMLElement} */ (button.closest('tr'));
    const opens = button.ariaExpanded === 'false';
    button.ariaExpanded = String(opens);
    if (!opens) {
      line.nextElementSibling?.remove();
      return;
    }

    const why = h('div');
    line.after(h('tr', { class: 'explained' }, h('td', { colspan: HEADINGS.length, class: 'text' }, callFacts(call), why)));
    if (call.error) fill(why, await failureDetails(call).catch((error) => requestError(error).message));
  });
  return button;
}

/**
 * Returns a cell of one line. Its tooltip has the text that does not fit.
 * @param {string} title
 * @param {...Part} parts
 */
const clipped = (title, ...parts) => h('td', { class: 'clipped', title }, ...parts);

/** Returns a remark that follows a cell's main text. @param {string | undefined} text @param {string} [color] */
const remark = (text, color = 'soft') => text && h('span', { class: `remark ${color}` }, text);

/**
 * Returns a call's line. `showAliases` fills its key's cell.
 * @param {any} call
 */
function callRow(call) {
  const [, account, name] = /^arn:[^:]*:[^:]*::(\d+):(.*)$/.exec(call.principal) ?? [];
  const result = call.error
    ? [h('span', { class: 'bad' }, isDenied(call) ? 'Denied' : call.error), remark(call.fault ? `fault ${call.fault}` : undefined)]
    : [h('span', { class: 'good' }, 'Succeeded')];
  return h('tr', { 'data-region': call.region, 'data-key': call.key },
    h('td', { class: 'soft' }, call.call ?? '–'),
    h('td', null, h('time', null, clock(call.at_ms))),
    h('td', null, call.region),
    h('th', { scope: 'row' }, call.operation, remark(viewOf(call) === 'linearizable' ? undefined : viewOf(call))),
    clipped(call.key, h('b', { class: 'alias' }), h('code', null, call.key || '–')),
    clipped(call.principal, remark(call.undeclared_role ? 'Undeclared' : undefined, 'bad'), name?.replace(/^assumed-/, '') ?? (call.principal || 'Unknown'),
      remark(call.via_service && `through ${call.via_service}`), remark(account)),
    clipped(messageOf(call) ?? '', ...result),
    h('td', null, duration(call.took_us / 1000)),
    h('td', null, detailsButton(call)));
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function callsView(main, { parameters, signal }) {
  const text = (/** @type {string} */ label) => h('input', { type: 'search', placeholder: label, 'aria-label': label, spellcheck: false });
  const option = (/** @type {string[]} */ [value, name = value]) => h('option', { value }, name);
  const filters = {
    call: h('input', { type: 'number', min: 1, placeholder: 'Call', 'aria-label': 'Call number' }),
    operation: text('Operation'), principal: text('Principal'), key: text('Key ID or alias'),
    result: h('select', { 'aria-label': 'Result' }, RESULTS.map(option)),
    region: h('select', { 'aria-label': 'Filter by Region' }, option(['', 'All Regions'])),
  };
  subscribe(() => {
    const listed = [...filters.region.options].map(({ value }) => value);
    filters.region.append(...regionNames().filter((name) => !listed.includes(name)).map((name) => option([name])));
  }, signal);
  for (const [name, element] of Object.entries(filters)) element.value = parameters.get(name) ?? '';
  const values = () => Object.fromEntries(Object.entries(filters).map(([name, element]) => [name, element.value.trim()]));

  const status = h('p', { class: 'soft' });
  const body = h('tbody');
  const pause = h('button', { type: 'button', 'aria-pressed': 'false', onclick: () => (pause.ariaPressed === 'true' ? start() : stop()) }, 'Pause');
  /** @type {string | number} */
  let after = 0;
  let [lastAt, typing] = [0, 0];
  let stream = new AbortController();

  const linesWithKeys = () => [...body.rows].filter(({ dataset }) => dataset.key);
  const idsIn = (/** @type {string} */ region) => linesWithKeys().filter(({ dataset }) => dataset.region === region)
    .map(({ dataset }) => dataset.key ?? '').filter((key) => /^[\w-]{1,40}$/.test(key));
  const aliases = followAliases(idsIn, showAliases, signal);

  function showAliases() {
    for (const line of linesWithKeys()) {
      const [first = '', ...others] = aliases.of(line.dataset.region ?? '', line.dataset.key ?? '');
      const element = /** @type {HTMLElement} */ (line.querySelector('.alias'));
      setText(element, others.length ? `${first} +${others.length}` : first);
      element.title = [first, ...others].join('\n');
    }
  }

  /** @param {any} page */
  function onPage(page) {
    const now = performance.now();
    const rate = after ? `${count(Math.round((page.all * 1000) / (now - lastAt)))} calls per second` : many(page.all, 'call');
    const skipped = page.found - page.calls.length + page.gone;
    setText(status, skipped > 0 ? `${rate}; ${count(skipped)} older calls are not shown` : rate);
    [lastAt, after] = [now, page.last];
    if (page.calls.length) {
      if (body.querySelector('.none')) fill(body);
      body.prepend(...page.calls.reverse().map(callRow));
      while (body.rows.length > ROWS_MAX) body.lastElementChild?.remove();
      showAliases();
      aliases.refresh();
    } else if (!body.rows.length) {
      fill(body, emptyRow(HEADINGS.length, Object.values(values()).some(Boolean) ? 'No calls match the filters.' : 'No calls yet.'));
    }
  }

  function stop() {
    stream.abort();
    pause.ariaPressed = 'true';
  }

  function start() {
    stream.abort();
    stream = new AbortController();
    pause.ariaPressed = 'false';
    const end = AbortSignal.any([signal, stream.signal]);
    const query = Object.fromEntries(Object.entries(values()).filter(([, value]) => value));
    follow('calls', () => ({ ...query, after }), onPage, (error) => setText(status, error.message), end);
  }

  const onFilter = () => {
    stream.abort();
    saveParameters(values());
    clearTimeout(typing);
    typing = setTimeout(() => {
      after = 0;
      fill(body);
      start();
    }, 150);
  };
  fill(main, h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Calls'), status, pause),
    h('p', { class: 'soft lead' }, 'The KMS requests of all clients, without the reads that keep this console current.'),
    h('div', { class: 'tools filters', role: 'search', oninput: onFilter }, Object.values(filters)), table('keys calls', HEADINGS, body));
  start();
}
