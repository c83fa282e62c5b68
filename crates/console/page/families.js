// The Families page: each multi-Region key's role, state and pending steps in every Region.

import { fill, h, redraw } from './dom.js';
import { hasFailoverSettings } from './failover.js';
import { many } from './format.js';
import { address, keyAddress } from './route.js';
import { emptyRow, searchBar, table } from './search.js';
import { show } from './server.js';
import { regionNames, subscribe, unavailable, watch } from './store.js';
import { badge, queryError } from './widgets.js';

/** @import { Route } from './route.js' */
/** @import { KeysPage } from './search.js' */
/** @import { Result } from './store.js' */

/** Whether a record is older than another. @param {number[]} one @param {number[]} other */
const older = (one, other) => one[0] < other[0] || (one[0] === other[0] && one[1] < other[1]);

/**
 * Returns the steps that remain until a family is in sync.
 * @param {Map<string, any>} members by their Regions
 * @param {string[]} unknown the Regions whose members could not be read
 * @returns {string[]}
 */
function nextSteps(members, unknown) {
  const known = [...members.values()].filter((member) => member.family);
  if (!known.length) return [];
  // Among equal versions, only the primary's has the confirmations that have arrived since.
  known.sort((one, other) => Number(other.multi_region === 'PRIMARY') - Number(one.multi_region === 'PRIMARY'));
  const newest = known.reduce((one, other) => (older(one.family.record, other.family.record) ? other : one));
  const steps = newest.family.members.flatMap((/** @type {{ region: string, lacks_material: boolean }} */ { region, lacks_material: lacks }) => {
    const member = members.get(region);
    if (unknown.includes(region)) return [`${region} is unavailable, so the state of its key is unknown`];
    if (!member) return [`${region} has not created its replica yet`];
    if (member.state === 'Creating') return [`${region} is waiting for the key material`];
    if (member.needs_import.length) return [`${region} needs an import of ${many(member.needs_import.length, 'version')} of the key material`];
    if (member.family && older(member.family.record, newest.family.record)) return [`${region} has not received the latest update yet`];
    return lacks && region !== newest.family.primary ? [`${region} has not confirmed receipt of the key material yet`] : [];
  });
  for (const [region, { family }] of members) {
    if (!family) continue;
    if (family.moves === 'requested') steps.push(`Waiting for ${family.with} to confirm that it can become the primary`);
    const isDown = members.get(family.with)?.family?.moves === 'stepped-down';
    if (family.moves === 'reserved' && !isDown) steps.push(`${family.with} must step down before ${region} becomes the primary`);
    if (family.moves === 'recovering') steps.push(`The key is being reconciled, and has no primary until ${family.with} takes over`);
    if (family.moves === 'stepped-down') steps.push(`Waiting for ${family.with} to confirm that it is the primary`);
  }
  if (newest.rotating) steps.push('The rotation is pending, so the key still encrypts with its previous material');
  if ([...members.values()].some(({ state }) => state === 'PendingReplicaDeletion')) steps.push('The primary’s waiting period starts after the last replica is deleted');
  return [...new Set(steps)];
}

/**
 * @param {any} key
 * @param {string} region
 * @param {Map<string, Result<KeysPage>>} pages by their Regions; a Region is absent until it has responded
 */
function row(key, region, pages) {
  const regions = regionNames();
  const unknown = regions.filter((name) => pages.get(name)?.error || unavailable(name));
  const members = new Map(regions.filter((name) => !unknown.includes(name)).flatMap((name) => {
    const member = pages.get(name)?.value?.keys.find(({ id, account }) => id === key.id && account === key.account);
    return member ? [[name, member]] : [];
  }));
  const isLoading = (/** @type {string} */ name) => !pages.has(name) && !unknown.includes(name);
  const steps = unknown.includes(region) ? [`${region} is unavailable`] : nextSteps(members, unknown);
  const refused = [...members.values()].find(({ family }) => family?.refused)?.family.refused;
  const status = regions.some(isLoading) ? h('span', { class: 'soft' }, 'Loading…')
    : steps.length ? steps.map((step) => h('p', null, step)) : h('span', { class: 'soft' }, members.size > 1 ? 'Key material in sync' : 'No replica');
  return h('tr', null,
    h('th', { scope: 'row' }, h('a', { href: keyAddress(region, key.account, key.id) }, key.aliases[0] ?? key.id), key.aliases.length > 0 && h('code', { class: 'id' }, key.id)),
    h('td', null, key.account),
    regions.map((name) => {
      const member = members.get(name);
      const role = member?.multi_region === 'PRIMARY' ? 'Primary' : 'Replica';
      return h('td', { 'data-member': name }, member ? [h('span', { class: `role ${role.toLowerCase()}` }, role), ' ', badge(member.state)]
        : h('span', { class: 'soft' }, unknown.includes(name) ? 'Unknown' : isLoading(name) ? '…' : '–'));
    }),
    h('td', { class: 'text next' }, status, refused ? h('small', null, `The last primary Region change was rejected: ${refused}`) : null));
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function familiesView(main, route) {
  const { region, parameters } = route;
  if (hasFailoverSettings(parameters)) {
    // Saved links have the settings of the grid, which was once on this page.
    location.replace(address(['failover'], Object.fromEntries(parameters)));
    return;
  }
  const [list, failure] = [h('div'), h('div')];

  const bar = searchBar('Search families', ['family', 'families'], route, (query, signal) => {
    /** @type {Map<string, Result<KeysPage>>} */
    const pages = new Map();
    let others = new AbortController();
    let watched = '';
    const draw = () => {
      const keys = pages.get(region)?.value?.keys;
      const headings = [bar.heading('Key', 'key'), bar.heading('Account', 'account'), ...regionNames(), 'Status'];
      const none = query.search ? 'No multi-Region keys match the search.' : `${region} has no multi-Region keys.`;
      redraw(list, keys && table('keys families', headings, h('tbody', null, keys.length ? keys.map((key) => row(key, region, pages)) : emptyRow(headings.length, none))));
    };
    // Each Region has a query of its own, so that a slow one delays only its own column.
    const watchOthers = () => {
      const ids = pages.get(region)?.value?.keys.map(({ id }) => id).join();
      const current = JSON.stringify([ids, regionNames(), regionNames().filter(unavailable)]);
      if (current === watched) return;
      watched = current;
      others.abort();
      others = new AbortController();
      for (const name of regionNames().filter((other) => other !== region)) {
        pages.delete(name);
        if (!ids) continue;
        watch({ regions: [name], needsQuorum: true, load: (abort) => show('keys', { region: name, ids }, abort) }, (result) => {
          pages.set(name, result);
          draw();
        }, AbortSignal.any([signal, others.signal]));
      }
      draw();
    };
    subscribe(watchOthers, signal);
    watch({ regions: [region], load: (abort) => show('keys', { region, ...query, families: 'true' }, abort) }, (result) => {
      pages.set(region, result);
      fill(failure, queryError(result));
      watchOthers();
      draw();
      if (result.value) bar.update(result.value);
    }, signal);
  });
  fill(main,
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, `Families in ${region}`)),
    h('p', { class: 'soft about' }, 'A family is a multi-Region primary key together with its replicas, which share its key material, but not its policy, grants or aliases. This table shows the state that each Region has recorded. Open a key to see the messages between its Regions. ',
      h('a', { href: address(['failover']) }, 'Failover'), ' shows what breaks if a Region is lost.'),
    bar.element, failure, list);
}
