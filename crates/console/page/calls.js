// The Calls page: the latest requests of all clients, as they arrive.

import { fill, h, setText } from './dom.js';
import { clock, count, duration, many } from './format.js';
import { saveParameters } from './route.js';
import { emptyRow, table } from './search.js';
import { follow, requestError, show } from './server.js';
import { regionNames, subscribe } from './store.js';
import { explanation, whatIfAddress } from './whatif.js';
import { breakable } from './widgets.js';

/** @import { Route } from './route.js' */

const ROWS_MAX = 200;

const HEADINGS = ['Time', 'Operation', 'Key', 'Principal', 'Result', 'Latency'];

const RESULTS = [['', 'All results'], ['ok', 'Succeeded'], ['failed', 'Failed'], ['denied', 'Denied']];

const STALE = 'This call read a state that can lack recent writes. What if evaluates the current state, so its verdict can differ.';

/**
 * Returns how the node read the state for a call.
 * @param {any} call
 */
const view = (call) => (call.lag ? 'old state of a lag' : call.read_mode);

/**
 * Returns the button and the row that explain a denied request.
 * @param {any} call
 */
function denial(call) {
  const cell = h('td', { colspan: HEADINGS.length, class: 'text' });
  const row = h('tr', { hidden: true, class: 'explained' }, cell);
  const button = h('button', { type: 'button', class: 'small', 'aria-expanded': 'false', 'aria-label': `Why was ${call.operation} denied?` }, 'Why?');
  button.addEventListener('click', async () => {
    row.hidden = !row.hidden;
    button.ariaExpanded = String(!row.hidden);
    if (row.hidden) return;
    try {
      // The explanation is recorded after the response, and so perhaps after the row was drawn.
      call.why ??= (await show('calls', { number: call.number })).calls[0]?.why;
      fill(cell, h('p', null, call.message), call.read_mode === 'eventual' && h('p', { class: 'note' }, STALE),
        call.why ? explanation(call.why) : h('p', { class: 'soft' }, 'No explanation was recorded, because too many calls were denied at the same time.'),
        // Without the recorded request, What if would evaluate a different one.
        call.why?.question && h('a', { class: 'button', href: whatIfAddress(call.region, call.why.question) }, 'Ask what if'));
    } catch (error) {
      fill(cell, requestError(error).message);
    }
  });
  return { button, row };
}

/**
 * Returns a call's row, followed by its explanation if it was denied.
 * @param {any} call
 */
function callRows(call) {
  const denied = call.error === 'AccessDeniedException' && !call.fault ? denial(call) : null;
  const message = call.fault ? `Injected by fault ${call.fault}. ${call.message}` : call.message;
  const error = denied ? [h('span', { class: 'bad' }, 'Denied '), denied.button] : [h('span', { class: 'bad' }, call.error), h('small', null, message)];
  return [h('tr', null,
    h('td', null, h('time', null, clock(call.at_ms))),
    h('th', { scope: 'row' }, breakable(call.operation), h('small', null, [call.region, view(call)].filter(Boolean).join(', '))),
    h('td', { class: 'text' }, h('code', null, call.key || '–'), call.destination_key && h('small', null, `to ${call.destination_key}`)),
    h('td', { class: 'text' }, call.principal || 'Unknown',
      call.via_service && h('small', null, `through ${call.via_service}`), call.source_arn && h('small', null, `for ${call.source_arn}`),
      call.undeclared_role && h('small', { class: 'bad' }, 'Undeclared role: no IAM policy limits it'), h('small', { class: 'agent', title: call.agent }, call.agent)),
    h('td', { class: 'text' }, call.error ? error : h('span', { class: 'good' }, 'Succeeded')),
    h('td', null, duration(call.took_us / 1000))), ...(denied ? [denied.row] : [])];
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function callsView(main, { parameters, signal }) {
  const text = (/** @type {string} */ label) => h('input', { type: 'search', placeholder: label, 'aria-label': label, spellcheck: false });
  const option = (/** @type {string[]} */ [value, name = value]) => h('option', { value }, name);
  const filters = {
    operation: text('Operation'), principal: text('Principal'), key: text('Key'),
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

  /** @param {any} page */
  function onPage(page) {
    const now = performance.now();
    const rate = after ? `${count(Math.round((page.all * 1000) / (now - lastAt)))} calls per second` : many(page.all, 'call');
    const skipped = page.found - page.calls.length + page.gone;
    setText(status, skipped > 0 ? `${rate}; ${count(skipped)} older calls are not shown` : rate);
    [lastAt, after] = [now, page.last];
    if (page.calls.length) {
      if (body.querySelector('.none')) fill(body);
      body.prepend(...page.calls.reverse().flatMap(callRows));
      while (body.rows.length > ROWS_MAX) body.lastElementChild?.remove();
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
    // The feed names a key by its ID.
    const query = { ...values(), key: values().key.replace(/^arn:.*:key\//, '') };
    follow('calls', () => ({ ...query, after }), onPage, (error) => setText(status, error.message), AbortSignal.any([signal, stream.signal]));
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
