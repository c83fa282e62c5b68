// Multi-Region keys across their Regions: who is primary, how far each member has come, and what has to happen next.

import { fill, h } from './dom.js';
import { badge, finder, tabs } from './keys.js';
import { Refusal, show } from './server.js';

/** Between two looks while something is on its way, and while all is settled. */
const SOON_MS = 1000;
const LATER_MS = 5000;

/** Whether a record is older than another. @param {number[]} one @param {number[]} other */
const older = (one, other) => one[0] < other[0] || (one[0] === other[0] && one[1] < other[1]);

/**
 * What has to happen before a family is settled.
 * @param {Map<string, any>} members by their Regions
 * @returns {string[]}
 */
export function nextSteps(members) {
  const known = [...members.values()].filter((member) => member.family);
  if (!known.length) return [];
  const newest = known.reduce((one, other) => (older(one.family.record, other.family.record) ? other : one));
  const steps = newest.family.members.flatMap((/** @type {{ region: string, lacks_material: boolean }} */ { region, lacks_material: lacks }) => {
    const member = members.get(region);
    if (!member) return [`${region} has not created its replica yet`];
    if (member.state === 'Creating') return [`${region} is waiting for the key material`];
    if (member.family && older(member.family.record, newest.family.record)) return [`${region} has not received the latest update yet`];
    return lacks && region !== newest.family.primary ? [`${region} has not confirmed receipt of the key material yet`] : [];
  });
  for (const [region, { family }] of members) {
    if (!family) continue;
    if (family.moves === 'requested') steps.push(`Waiting for ${family.with} to confirm that it can become the primary`);
    const isDown = members.get(family.with)?.family?.moves === 'stepped-down';
    if (family.moves === 'reserved' && !isDown) steps.push(`${family.with} must step down before ${region} becomes the primary`);
    if (family.moves === 'stepped-down') steps.push(`Waiting for ${family.with} to confirm that it is the primary`);
  }
  if ([...members.values()].some(({ state }) => state === 'PendingReplicaDeletion')) steps.push('The primary’s waiting period starts after the last replica is deleted');
  return [...new Set(steps)];
}

/**
 * @param {HTMLElement} main
 * @param {{ regions: string[] }} frame
 * @param {string} region
 * @returns {Promise<() => void>} ends the view
 */
export async function familiesView(main, frame, region) {
  let next = 0;
  let asked = 0;
  const body = h('tbody');

  /** @param {any} key @param {Map<string, any>[]} found */
  const row = (key, found) => {
    const members = new Map(frame.regions.flatMap((name, nth) => {
      const member = found[nth].get(`${key.account} ${key.id}`);
      return member ? [[name, member]] : [];
    }));
    const steps = nextSteps(members);
    const refused = [...members.values()].find(({ family }) => family?.refused)?.family.refused;
    return {
      settled: !steps.length,
      line: h('tr', null,
        h('th', { scope: 'row' }, h('a', { href: `#/keys/${region}/${key.account}/${key.id}` }, key.aliases[0] ?? key.id), h('code', { class: 'id' }, key.id)),
        frame.regions.map((name) => {
          const member = members.get(name);
          return h('td', { 'data-member': name }, member ? [h('span', { class: `role ${member.multi_region.toLowerCase()}` }, member.multi_region === 'PRIMARY' ? 'Primary' : 'Replica'), ' ', badge(member.state)]
            : h('span', { class: 'soft' }, '–'));
        }),
        h('td', { class: 'text next' }, steps.length ? steps.map((step) => h('p', null, step)) : h('span', { class: 'soft' }, members.size > 1 ? 'In sync' : 'No replica'),
          refused ? h('small', null, `The last primary Region change was rejected: ${refused}`) : null)),
    };
  };

  async function load() {
    clearTimeout(next);
    const nth = ++asked;
    let settled = true;
    try {
      if (!document.hidden) {
        const page = await show('keys', { region, ...find.asked(), families: 'true' });
        const ids = page.keys.map((/** @type {any} */ key) => key.id).join(',');
        const others = await Promise.all(frame.regions.map(async (name) => {
          const keys = name === region ? page.keys : ids ? (await show('keys', { region: name, ids }).catch(() => ({ keys: [] }))).keys : [];
          return new Map(keys.map((/** @type {any} */ key) => [`${key.account} ${key.id}`, key]));
        }));
        if (nth !== asked) return;
        const lines = page.keys.map((/** @type {any} */ key) => row(key, others));
        settled = lines.every((/** @type {{ settled: boolean }} */ line) => line.settled);
        // What somebody reads or has the focus in stays, unless it changed.
        const made = fill(h('tbody'), lines.length ? lines.map((/** @type {{ line: HTMLElement }} */ { line }) => line)
          : h('tr', null, h('td', { colspan: frame.regions.length + 2, class: 'none' }, find.asked().search ? 'No multi-Region keys match the search.' : `${region} has no multi-Region keys.`)));
        if (made.innerHTML !== body.innerHTML) body.replaceChildren(...made.children);
        find.follow(page, ['family', 'families']);
      }
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      find.say(error.message);
    }
    if (nth === asked) next = setTimeout(load, settled ? LATER_MS : SOON_MS);
  }

  const find = finder('Search families', load);
  fill(main,
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Families'),
      tabs(frame.regions, 'families', region)),
    h('p', { class: 'soft about' }, 'A family is a multi-Region primary key together with its replicas, which share its key material. This table shows the state that each Region has recorded.'),
    find.part,
    h('div', { class: 'wide card' }, h('table', { class: 'keys families' },
      h('thead', null, h('tr', null, ['Key', ...frame.regions, 'Status'].map((text) => h('th', { scope: 'col' }, text)))), body)));
  await load();
  return () => {
    asked = -1;
    clearTimeout(next);
  };
}
