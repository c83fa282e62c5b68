// The latest calls of everybody, as they come.

import { clock, count, fill, h, length, many, say } from './dom.js';
import { Refusal, follow, show } from './server.js';
import { explanation } from './whatif.js';

const ROWS_MAX = 200;

const RESULTS = [['', 'All results'], ['ok', 'Succeeded'], ['failed', 'Failed'], ['denied', 'Denied']];

/**
 * Why a call was denied, in a row of its own below it.
 * @param {any} call
 */
function why(call) {
  const place = h('td', { colspan: 6, class: 'text' });
  const below = h('tr', { hidden: true }, place);
  const button = h('button', { type: 'button', class: 'quiet', 'aria-expanded': 'false', 'aria-label': `Why was ${call.operation} denied?` }, 'Why?');
  button.addEventListener('click', async () => {
    below.hidden = !below.hidden;
    button.setAttribute('aria-expanded', String(!below.hidden));
    if (place.childElementCount) return;
    try {
      // It is explained after it was answered, so perhaps after the row was drawn.
      const told = call.why ?? (await show('calls', { number: call.number })).calls[0]?.why;
      // Who decrypts need not name the key: the ciphertext does.
      const denied = told?.decisions.find((/** @type {any} */ { allowed }) => !allowed)?.resource ?? '';
      const key = call.key || (denied.includes(':key/') ? denied : '');
      const question = [call.region, call.principal, call.operation, key].map(encodeURIComponent).join('/');
      fill(place, h('p', null, call.message), told ? explanation(told) : h('p', { class: 'soft' }, 'No explanation was recorded, because too many calls were denied at the same time.'),
        h('a', { href: `#/what-if/${question}` }, 'Open in What if'));
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(place, error.message);
    }
  });
  return { button, below };
}

/** An operation's name, which a narrow column breaks between its words. @param {string} name */
const words = (name) => name.split(/(?=[A-Z])/).flatMap((word) => [word, h('wbr')]);

/**
 * A call's row, and the one that explains it if it was denied.
 * @param {any} call
 */
function rows(call) {
  const denied = call.error === 'AccessDeniedException' ? why(call) : null;
  const error = denied ? [h('span', { class: 'bad' }, 'Denied '), denied.button] : [h('span', { class: 'bad' }, call.error), h('small', null, call.message)];
  return [h('tr', null,
    h('td', null, h('time', null, clock(call.at_ms))),
    h('th', { scope: 'row' }, words(call.operation), h('small', null, call.region)),
    h('td', { class: 'text' }, h('code', null, call.key || '–')),
    h('td', { class: 'text' }, call.principal || 'Unknown', h('small', { class: 'agent', title: call.agent }, call.agent)),
    h('td', { class: 'text' }, call.error ? error : h('span', { class: 'good' }, 'Succeeded')),
    h('td', null, length(call.took_us / 1000))), ...(denied ? [denied.below] : [])];
}

/**
 * @param {HTMLElement} main
 * @param {{ regions: string[] }} frame
 * @returns {() => void} ends it
 */
export function callsView(main, frame) {
  const text = (/** @type {string} */ label) => h('input', { type: 'search', placeholder: label, 'aria-label': label, spellcheck: false });
  const choice = (/** @type {string} */ label, /** @type {string[][]} */ options) => (
    h('select', { 'aria-label': label }, options.map(([value, name]) => h('option', { value }, name))));
  const filters = {
    operation: text('Operation'), principal: text('Principal'), key: text('Key'), result: choice('Result', RESULTS),
    region: choice('Region', [['', 'All Regions'], ...frame.regions.map((name) => [name, name])]),
  };
  const told = h('p', { class: 'soft' });
  const body = h('tbody');
  const hold = h('button', {
    type: 'button', 'aria-pressed': 'false',
    onclick: () => {
      const holds = hold.getAttribute('aria-pressed') === 'false';
      hold.setAttribute('aria-pressed', String(holds));
      if (holds) end();
      else begin();
    },
  }, 'Pause');
  /** @type {string | number} */
  let after = 0;
  let looked = 0;
  let typing = 0;
  let end = () => {};

  const asked = () => Object.fromEntries(Object.entries(filters).map(([name, element]) => [name, element.value.trim()]).filter(([, value]) => value));

  /** @param {any} page */
  function look(page) {
    const now = performance.now();
    const left = page.found - page.calls.length;
    const pace = after ? `${count(Math.round((page.all * 1000) / (now - looked)))} calls per second` : many(page.all, 'call');
    const gone = left + page.gone;
    say(told, gone > 0 ? `${pace}; ${count(gone)} older calls are not shown` : pace);
    looked = now;
    // A server that was started again counts anew.
    after = page.last;
    if (page.calls.length) {
      if (body.querySelector('.none')) fill(body);
      body.prepend(...page.calls.reverse().flatMap(rows));
      while (body.rows.length > ROWS_MAX) body.lastElementChild?.remove();
    } else if (!body.rows.length) {
      fill(body, h('tr', null, h('td', { colspan: 6, class: 'none' }, Object.keys(asked()).length ? 'No calls match the filters.' : 'No calls yet.')));
    }
  }

  function begin() {
    end();
    end = follow('calls', () => ({ ...asked(), after }), look, (why) => say(told, why.message));
  }

  const anew = () => {
    end();
    clearTimeout(typing);
    typing = setTimeout(() => {
      after = 0;
      fill(body);
      hold.setAttribute('aria-pressed', 'false');
      begin();
    }, 150);
  };
  for (const element of Object.values(filters)) element.addEventListener('input', anew);
  const headings = ['Time', 'Operation', 'Key', 'Principal', 'Result', 'Latency'];
  fill(main, h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Calls'), told, hold),
    h('div', { class: 'tools filters', role: 'search' }, Object.values(filters)),
    h('div', { class: 'wide card' }, h('table', { class: 'keys calls' }, h('thead', null, h('tr', null, headings.map((name) => h('th', { scope: 'col' }, name)))), body)));
  begin();
  return () => {
    clearTimeout(typing);
    end();
  };
}
