// A key as it was after an entry of its Region's log.

import { date, fill, h, moment } from './dom.js';
import { facts, policyInWords } from './key.js';
import { USAGES, badge } from './keys.js';
import { Refusal, show } from './server.js';

/** @import { Part } from './dom.js' */

/** @param {any[]} items @param {(item: any) => Part | Part[]} item */
const list = (items, item) => (items.length ? h('ul', { class: 'rows' }, items.map((one) => h('li', null, ...[item(one)].flat()))) : h('p', { class: 'soft' }, 'None'));

/** @param {string} title @param {...Part} parts */
const part = (title, ...parts) => h('section', null, h('h3', null, title), ...parts);

/** @param {any} past */
function whole(past) {
  const { KeyMetadata: key, Rotation: rotation } = past;
  return [
    facts([
      ['State', badge(key.KeyState)],
      ['Description', key.Description || '–'],
      ['Spec and usage', `${key.KeySpec}, ${USAGES[key.KeyUsage] ?? key.KeyUsage}`],
      ...(/** @type {[string, Part][]} */ (key.DeletionDate ? [['Deletion date', date(key.DeletionDate)]] : [])),
      ...(/** @type {[string, Part][]} */ (key.MultiRegionConfiguration ? [['Regions', `${key.MultiRegionConfiguration.MultiRegionKeyType.toLowerCase()}; primary in ${key.MultiRegionConfiguration.PrimaryKey.Region}`]] : [])),
      ['Rotation', rotation.KeyRotationEnabled ? `Every ${rotation.RotationPeriodInDays} days, next on ${date(rotation.NextRotationDate)}` : 'Automatic rotation is disabled'],
    ]),
    part('Aliases', list(past.Aliases, (alias) => alias.AliasName)),
    part('Tags', list(past.Tags, (tag) => h('span', null, h('b', null, tag.TagKey), ` ${tag.TagValue}`))),
    part('Material', list(past.Materials, (one) => [h('code', null, one.KeyMaterialId.slice(0, 16)), h('span', { class: 'soft' }, one.RotationDate ? date(one.RotationDate) : 'original')])),
    part('Policy', ...policyInWords(past.Policy)),
    part('Grants', list(past.Grants, (grant) => `${grant.Name ?? grant.GrantId.slice(0, 12)}: ${grant.GranteePrincipal ?? grant.GranteeServicePrincipal} can call ${grant.Operations.join(', ')}`)),
  ];
}

/**
 * Shows a key's states, beginning with the one after an entry of its history.
 * @param {string} region
 * @param {string} id
 * @param {number[]} entries its history's entries, oldest first
 * @param {number} at
 */
export function pastState(region, id, entries, at) {
  const title = h('h2', { tabIndex: -1 });
  const told = h('p', { class: 'soft' });
  const place = h('div', { class: 'past', role: 'status' });
  let nth = entries.indexOf(at);
  const step = (/** @type {string} */ label, /** @type {number} */ by) => h('button', {
    type: 'button', onclick: () => {
      nth += by;
      load();
    },
  }, label);
  const [earlier, later] = [step('Earlier', -1), step('Later', 1)];
  const dialog = h('dialog', { class: 'large', 'aria-label': 'Past state of the key', onclose: () => dialog.remove() }, title, told, place,
    h('div', { class: 'end' }, earlier, later, h('button', { type: 'button', class: 'main', onclick: () => dialog.close() }, 'Close')));

  async function load() {
    const entry = entries[nth];
    earlier.disabled = nth === 0;
    later.disabled = nth === entries.length - 1;
    fill(title, `After log entry ${entry}`);
    try {
      const past = await show('past', { region, key_id: id, at: entry, from: entries[0] });
      if (entry !== entries[nth]) return;
      fill(told, `${moment(past.entry.at_ms)}, ${past.entry.command} by ${past.entry.caller ?? 'Keyrum'}`);
      fill(place, past.deleted ? h('p', null, 'The key was deleted.') : whole(past));
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      fill(told);
      fill(place, h('p', { class: 'trouble' }, error.message));
    }
  }
  document.body.append(dialog);
  dialog.showModal();
  load();
}
