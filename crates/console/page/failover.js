// The Failover page: the result of `keyrum failover check` as a grid: one row per key and per copy of data, and one column per Region that could be lost.

import { keyrumCommand } from './commands.js';
import { fill, h, redraw, setText } from './dom.js';
import { count } from './format.js';
import { keyAddress, saveParameters } from './route.js';
import { emptyRow, table } from './search.js';
import { RequestError, requestError, show } from './server.js';
import { watch } from './store.js';
import { commandBox, facts, field, queryError } from './widgets.js';

/** @import { Route } from './route.js' */
/** @import { Result } from './store.js' */

/**
 * @typedef {{ status: string, problem: string, reason: string, fix: string, remark: string | null, resource: string | null, keys: string[] }} Finding
 *
 * What an outage does to one key. `findings` holds indexes into the outage's findings.
 * @typedef {{ key_id: string, account: string, name: string, status: string, summary: string, findings: number[] }} Verdict
 *
 * What an outage does to a copy of data, such as a replicated bucket.
 * @typedef {{ name: string, region: string | null, key_name: string }} CopyEnd
 * @typedef {{ name: string, service: string, source: CopyEnd, target: CopyEnd, status: string, summary: string, findings: number[] }} CopyVerdict
 *
 * @typedef {{ lost: string, summary: string, keys: Verdict[], copies: CopyVerdict[], findings: Finding[], warnings: Finding[] }} Outage
 * @typedef {{ regions: string[], outages: Outage[], unreachable: { region: string, error: string }[], notes: string[] }} Report
 *
 * A key or a copy with its verdict for each lost Region. `cells` returns the two cells that identify it.
 * @typedef {{ id: string, name: string, cells: () => HTMLElement[], verdicts: Map<string, Verdict | CopyVerdict> }} Row
 */

/** The label and the color of each status, from the worst to the best. @type {Record<string, [string, string]>} */
const STATUSES = {
  broken: ['Breaks', 'bad'], unchecked: ['Unchecked', 'pending'], deferred: ['Deferred', 'pending'],
  ok: ['Survives', 'good'], accepted: ['Accepted', 'idle'], unused: ['Unused', 'idle'],
};

/** The flag, label and example of each option. */
const OPTIONS = [
  ['accept-key', 'Keys that may break', 'alias/cache-*'],
  ['accept-alias', 'Aliases that may differ', 'alias/replica-*'],
  ['accept-principal', 'Principals that may break', 'role/batch'],
  ['accept-gap', 'Gaps that may stay unknown', 'forwarded-iam'],
  ['standby', 'Standby roles', 'role/app=role/app-standby'],
];

/** A flag of `OPTIONS` in a sentence, and its value, unless the sentence goes on without one. */
const FLAG = new RegExp(`(^|\\. )?--(${OPTIONS.map(([flag]) => flag).join('|')})(?: (?!with |needs )(?:'([^']*)'|(\\S*[^\\s.,:])))?`, 'g');

/** Rewords the check's advice, which names flags, so that it names this page's fields. @param {string} text */
const withFields = (text) => text.replace(FLAG, (_, start, flag, quoted, bare) => {
  const [label, value] = [OPTIONS.find(([name]) => name === flag)?.[1], quoted ?? bare];
  return `${start === undefined ? 'the' : `${start}The`} option “${label}${value ? `: ${value}` : ''}”`;
}).replaceAll('” the option', '” and the option');

/** How many rows the grid has at first, and how many each click adds. */
const [ROWS_FIRST, ROWS_MORE] = [8, 100];

/** Sorts rows, the worst first. A broken replica is a surprise, so it precedes the regional keys. @param {Map<string, Row>} rows */
function worstFirst(rows) {
  const rank = (/** @type {Row} */ { verdicts }) => Math.min(...[...verdicts.values()].map(({ status }) => Object.keys(STATUSES).indexOf(status)));
  return [...rows.values()].sort((one, other) => rank(one) - rank(other) || other.verdicts.size - one.verdicts.size || one.name.localeCompare(other.name));
}

/** Returns a row for each key. It is named after, and links to, the first member that has a name. @param {Report} report */
function keyRows({ outages }) {
  /** @type {Map<string, Row>} */
  const rows = new Map();
  for (const { lost, keys } of outages) {
    for (const key of keys) {
      const { account, key_id: keyId, name } = key;
      const id = `${account} ${keyId}`;
      const cells = () => [
        h('th', { scope: 'row' }, h('a', { href: keyAddress(lost, account, keyId) }, name), name !== keyId && h('code', { class: 'id' }, keyId)), h('td', null, account),
      ];
      const row = rows.get(id) ?? { id, name, cells, verdicts: new Map() };
      if (row.name === keyId && name !== keyId) Object.assign(row, { name, cells });
      row.verdicts.set(lost, key);
      rows.set(id, row);
    }
  }
  return worstFirst(rows);
}

/** Returns a row for each copy of data. @param {Report} report */
function copyRows({ outages }) {
  const describe = (/** @type {CopyEnd} */ { name, region, key_name: key }) => `${name} in ${region ?? 'an unknown Region'} (${key})`;
  /** @type {Map<string, Row>} */
  const rows = new Map();
  for (const { lost, copies } of outages) {
    for (const copy of copies) {
      const { name, service } = copy;
      const route = `From ${describe(copy.source)} to ${describe(copy.target)}`;
      const id = `${service} ${name} ${route}`;
      const cells = () => [h('th', { scope: 'row' }, h('b', null, name), h('small', null, route)), h('td', null, service)];
      const row = rows.get(id) ?? { id, name, cells, verdicts: new Map() };
      row.verdicts.set(lost, copy);
      rows.set(id, row);
    }
  }
  return worstFirst(rows);
}

/**
 * Returns the causes of a verdict, each with its fix.
 * @param {Outage} outage
 * @param {Verdict | CopyVerdict} verdict
 */
function explanation({ lost, findings }, verdict) {
  const causes = verdict.findings.map((index) => findings[index]).map(({ status, problem, reason, fix, remark, resource }) => h('li', { class: status },
    h('b', null, problem),
    facts([['Cause', reason], ['Resource', resource], ['Fix', withFields(fix)]]),
    remark && h('p', null, withFields(remark))));
  return h('div', { class: 'why' }, h('h3', null, `${verdict.name}, if ${lost} is lost`), causes.length ? h('ul', { class: 'statements' }, causes) : h('p', null, verdict.summary));
}

/** Returns the sentences about an outage that belong to no cell: its warnings, and findings without a key or a copy. @param {Outage} outage */
function asides({ findings, warnings, copies }) {
  const ofCopies = new Set(copies.flatMap((copy) => copy.findings));
  return [
    ...findings.filter(({ keys }, index) => !keys.length && !ofCopies.has(index)).map(({ status, problem, reason, fix }) => `${status === 'broken' ? `Broken: ${problem}.` : 'Unchecked:'} ${reason} ${fix}`),
    ...warnings.map(({ problem, reason, fix, resource }) => `Warning${resource ? ` about ${resource}` : ''}: ${problem}. ${reason} ${fix}`),
  ];
}

/**
 * Returns a row, followed by the explanation of its open cell.
 * @param {Row} row
 * @param {Report} report
 * @param {{ open: string, toggle: (cell: string) => void }} cells
 */
function gridRow({ id, name, cells, verdicts }, { regions, outages, unreachable }, { open, toggle }) {
  const cell = (/** @type {string} */ lost) => {
    const verdict = verdicts.get(lost);
    if (!verdict) return h('span', { class: 'soft' }, unreachable.some((other) => other.region === lost) ? 'Unknown' : '–');
    const [label, color] = STATUSES[verdict.status];
    const cellId = `${id} ${lost}`;
    return h('button', {
      type: 'button', class: `badge ${color}`, 'data-id': cellId, 'aria-expanded': cellId === open, 'aria-label': `${label}: ${name} without ${lost}`,
      onclick: () => toggle(cellId),
    }, label);
  };
  const row = h('tr', null, cells(), regions.map((lost) => h('td', { 'data-lost': lost }, cell(lost))));
  const outage = outages.find(({ lost }) => open === `${id} ${lost}`);
  const verdict = outage && verdicts.get(outage.lost);
  return [row, verdict && h('tr', { class: 'explained' }, h('td', { class: 'text', colspan: regions.length + 2 }, explanation(outage, verdict)))];
}

/** Returns the grid with its filter, and a function that shows a report in it. @param {URLSearchParams} parameters */
function grid(parameters) {
  const [list, footer, copyList] = [h('div'), h('div', { class: 'tools' }), h('div')];
  /** @type {Report | undefined} */
  let report;
  /** @type {Row[]} */
  let rows = [];
  /** @type {Row[]} */
  let copies = [];
  let [open, limit] = ['', ROWS_FIRST];
  const oninput = () => {
    saveParameters({ filter: filter.value });
    draw();
  };
  const filter = h('input', { type: 'search', placeholder: 'Name, ID or account', 'aria-label': 'Filter the checked keys', value: parameters.get('filter') ?? '', hidden: true, oninput });
  const toggle = (/** @type {string} */ cell) => {
    open = cell === open ? '' : cell;
    draw();
  };
  const showMore = () => {
    limit += ROWS_MORE;
    draw();
  };
  function draw() {
    const wanted = filter.value.trim().toLowerCase();
    const matches = (/** @type {Row} */ { id, verdicts }) => [...verdicts.values()].some(({ name }) => `${id} ${name}`.toLowerCase().includes(wanted));
    const bodyOf = (/** @type {Row[]} */ shown) => shown.flatMap((row) => report && gridRow(row, report, { open, toggle }));
    const [found, foundCopies] = [rows.filter(matches), copies.filter(matches)];
    const outages = (report?.regions ?? []).map((region) => `Without ${region}`);
    const headings = ['Key', 'Account', ...outages];
    filter.hidden = rows.length + copies.length <= ROWS_FIRST && !wanted && document.activeElement !== filter;
    redraw(list, report && table('keys families', headings,
      h('tbody', null, found.length ? bodyOf(found.slice(0, limit)) : emptyRow(headings.length, rows.length ? 'No keys match the filter.' : 'There are no keys to check.'))));
    redraw(footer, found.length > limit && [
      h('button', { type: 'button', class: 'small', onclick: showMore }, 'Show more'),
      h('p', { class: 'soft' }, `${count(limit)} of ${count(found.length)} keys, the worst first`),
    ]);
    redraw(copyList, foundCopies.length > 0 && table('keys families copies', ['Copy of data', 'Service', ...outages], h('tbody', null, bodyOf(foundCopies))));
  }
  return {
    elements: [filter, list, footer, copyList],
    /** @param {Report} [latest] */
    update(latest) {
      [report, rows, copies] = latest ? [latest, keyRows(latest), copyRows(latest)] : [undefined, [], []];
      draw();
    },
  };
}

/**
 * Runs the check.
 * @param {string[][]} options the values of each of `OPTIONS`
 * @param {AbortSignal} signal
 * @returns {Promise<Report>}
 */
async function check([keys, aliases, principals, gaps, standbys], signal) {
  const pairs = standbys.map((pair) => {
    const roles = /^(.+?)=(.+)$/.exec(pair);
    if (!roles) throw new RequestError(`${pair} names no standby role. Write it as ROLE=STANDBY.`);
    return roles.slice(1);
  });
  const request = JSON.stringify({ accept_keys: keys, accept_aliases: aliases, accept_principals: principals, accept_gaps: gaps, standby: Object.fromEntries(pairs) });
  return show('failover', { request }, signal).catch((error) => {
    // The check rejects a cluster without keys.
    if (requestError(error).code === '404') return { regions: [], outages: [], unreachable: [], notes: [] };
    throw error;
  });
}

/** Returns whether an address has settings of this page. @param {URLSearchParams} parameters */
export const hasFailoverSettings = (parameters) => parameters.has('filter') || OPTIONS.some(([flag]) => parameters.has(flag));

/**
 * Shows the grid, which is checked again whenever a Region changes.
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function failoverView(main, { parameters, signal }) {
  const [progress, summary, notes, command] = [h('span', { class: 'soft' }), h('div'), h('div'), h('div')];
  const keys = grid(parameters);
  const inputs = OPTIONS.map(([flag, , placeholder]) => h('input', { name: flag, placeholder, spellcheck: false, value: parameters.get(flag) ?? '' }));
  let running = new AbortController();

  /** @param {Result<Report>} result */
  function draw({ value: report, error }) {
    // An earlier report could call a key safe that has since broken.
    const current = error ? undefined : report;
    redraw(summary, queryError({ error }),
      current?.unreachable.map(({ region, error: cause }) => h('p', { class: 'trouble' }, `${region} is unreachable: ${cause}`)),
      current?.outages.filter((outage) => outage.keys.length || outage.copies.length).map((outage) => h('p', null, outage.summary)));
    redraw(notes, current && [...current.outages.flatMap(asides), ...current.notes].map((note) => h('small', null, withFields(note))));
    keys.update(current);
  }

  function start() {
    running.abort();
    running = new AbortController();
    const options = inputs.map(({ value }) => value.split(/\s+/).filter(Boolean));
    redraw(command, commandBox(keyrumCommand('failover', 'check', ...options.flatMap((values, nth) => values.map((value) => `--${inputs[nth].name}=${value}`)))));
    const load = (/** @type {AbortSignal} */ abort) => {
      setText(progress, 'Checking…');
      return check(options, abort).finally(() => abort.aborted || setText(progress, ''));
    };
    watch({ load, isExpensive: true, changesWithTime: ({ unreachable }) => unreachable.length > 0 }, draw, AbortSignal.any([signal, running.signal]));
  }

  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    saveParameters(Object.fromEntries(inputs.map(({ name, value }) => [name, value])));
    start();
  };
  start();
  fill(main, h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Failover')), h('form', { class: 'failover', 'aria-label': 'Failover check', onsubmit },
    h('header', null, h('h2', null, 'What breaks if a Region is lost?'), progress, h('button', { type: 'submit', class: 'small' }, 'Check again')),
    summary, keys.elements, notes,
    h('details', { open: inputs.some(({ value }) => value) }, h('summary', null, 'Options and command'),
      h('div', { class: 'adding' }, inputs.map((input, nth) => field(OPTIONS[nth][1], input, `--${OPTIONS[nth][0]}`))),
      h('small', null, 'Separate several values with spaces, and press Enter.'), command)));
}
