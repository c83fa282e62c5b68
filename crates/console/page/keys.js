// The Keys page: a Region's keys in a table that the server searches, sorts and paginates.

import { fill, h, redraw } from './dom.js';
import { clock, count, day, many } from './format.js';
import { address, keyAddress } from './route.js';
import { emptyRow, searchBar, table } from './search.js';
import { show } from './server.js';
import { watch } from './store.js';
import { USAGES, badge, queryError } from './widgets.js';

/** @import { Route } from './route.js' */

/** Each column's name in a query, and its heading. */
const COLUMNS = Object.entries({
  key: 'Key', account: 'Account', description: 'Description', state: 'State', spec: 'Spec and usage', regionality: 'Regionality', rotation: 'Rotation', created: 'Created',
});

/** @param {any} key @param {string} region */
const row = (key, region) => h('tr', null,
  h('th', { scope: 'row' },
    h('a', { href: keyAddress(region, key.account, key.id) }, key.aliases[0] ?? key.id),
    key.aliases.length > 1 ? h('span', { class: 'soft' }, ` and ${many(key.aliases.length - 1, 'more alias', 'more aliases')}`) : null,
    key.aliases.length ? h('code', { class: 'id' }, key.id) : null),
  h('td', null, key.account),
  h('td', { class: 'text' }, key.description && h('span', { class: 'excerpt' }, key.description)),
  h('td', null, badge(key.state), key.deletion_ms ? h('small', null, `on ${day(key.deletion_ms)} UTC`) : null),
  h('td', null, key.spec, h('small', null, USAGES[key.usage] ?? key.usage)),
  h('td', null, key.managed ? 'AWS managed' : { PRIMARY: 'Primary', REPLICA: 'Replica' }[/** @type {string} */ (key.multi_region)] ?? 'Single Region',
    key.origin === 'AWS_KMS' ? null : h('small', null, `Origin ${key.origin}`)),
  key.rotation_days && key.state !== 'PendingDeletion' ? h('td', { class: 'rotation' }, `Every ${count(key.rotation_days)} days`) : h('td', { class: 'nothing' }, '–'),
  h('td', null, day(key.created_ms), h('small', null, clock(key.created_ms))));

/** A key's ID, alone or at the end of its ARN. */
const KEY_ID = /(?:^|:key\/)(mrk-[0-9a-f]{32}|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})$/;

/**
 * Returns a page of keys. If the search finds none, `deleted` has the account and ID of the deleted key that it names.
 * @param {string} region
 * @param {{ search: string }} query
 * @param {AbortSignal} signal
 */
async function load(region, query, signal) {
  const page = await show('keys', { region, ...query }, signal);
  const id = KEY_ID.exec(query.search.trim().toLowerCase())?.[1];
  if (page.found || !id) return page;

  const { entries } = await show('history', { region, key_id: id, limit: 1 }, signal);
  const deletion = entries[0]?.events.find((/** @type {any} */ { event, key }) => event === 'KeyDeleted' && key.id === id);
  return { ...page, deleted: deletion?.key };
}

/** Returns why a page has no keys. @param {any} page @param {string} region */
function noKeys({ deleted, all }, region) {
  if (deleted) return ['This key was deleted. ', h('a', { href: keyAddress(region, deleted.account, deleted.id) }, 'View its history')];
  return all ? 'No keys match the search.' : 'This Region has no keys. Create the first one.';
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function keysView(main, route) {
  const { region } = route;
  const [list, failure] = [h('div'), h('div')];
  const bar = searchBar('Search keys', ['key', 'keys'], route, (query, signal) => watch({
    regions: [region], load: (abort) => load(region, query, abort),
  }, (result) => {
    fill(failure, queryError(result));
    const page = result.value;
    if (!page) return void fill(list);
    const rows = page.keys.length ? page.keys.map((/** @type {any} */ key) => row(key, region))
      : emptyRow(COLUMNS.length, noKeys(page, region));
    redraw(list, table('keys listed', COLUMNS.map(([column, text]) => bar.heading(text, column)), h('tbody', null, rows)));
    bar.update(page);
  }, signal));
  fill(main,
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, `Keys in ${region}`), h('a', { class: 'button main acts', href: address(['create', region]) }, 'Create key')),
    bar.element, failure, list);
}
