// All keys of a Region as a table: searched and paged by the server, so that a hundred thousand are no burden.

import { count, fill, h, many, moment } from './dom.js';
import { Refusal, show } from './server.js';

/** How the API's names of states and kinds read. */
export const STATES = /** @type {Record<string, string>} */ ({
  Enabled: 'Enabled', Disabled: 'Disabled', Creating: 'Creating', Updating: 'Updating', Unavailable: 'Unavailable',
  CONNECTED: 'Connected', CONNECTING: 'Connecting', DISCONNECTED: 'Disconnected', DISCONNECTING: 'Disconnecting', FAILED: 'Failed',
  PendingDeletion: 'Pending deletion', PendingImport: 'Pending import', PendingReplicaDeletion: 'Pending replica deletion',
});

export const USAGES = /** @type {Record<string, string>} */ ({
  ENCRYPT_DECRYPT: 'Encrypt and decrypt', SIGN_VERIFY: 'Sign and verify', GENERATE_VERIFY_MAC: 'Generate and verify MAC',
  KEY_AGREEMENT: 'Key agreement', ENCAPSULATE_DECAPSULATE: 'Encapsulate and decapsulate',
});

/**
 * Links to the same view of each Region.
 * @param {string[]} regions
 * @param {string} view
 * @param {string} shown
 */
export const tabs = (regions, view, shown) => h('nav', { class: 'tabs', 'aria-label': 'Regions' }, regions.map((name) => (
  h('a', { href: `#/${view}/${name}`, 'aria-current': name === shown ? 'page' : undefined }, name))));

/** @param {string} state */
export const badge = (state) => h('span', { class: 'badge', 'data-state': state }, STATES[state] ?? state);

/** @param {any} key */
const row = (key, /** @type {string} */ region) => h('tr', null,
  h('th', { scope: 'row' },
    h('a', { href: `#/keys/${region}/${key.account}/${key.id}` }, key.aliases[0] ?? key.id),
    key.aliases.length > 1 ? h('span', { class: 'soft' }, ` and ${many(key.aliases.length - 1, 'more alias', 'more aliases')}`) : null,
    key.aliases.length ? h('code', { class: 'id' }, key.id) : null),
  h('td', { class: 'text' }, key.description),
  h('td', null, badge(key.state), key.deletion_ms ? h('small', null, `on ${moment(key.deletion_ms).slice(0, 10)}`) : null),
  h('td', null, key.spec, h('small', null, USAGES[key.usage] ?? key.usage)),
  h('td', null, key.managed ? 'AWS managed' : { PRIMARY: 'Primary', REPLICA: 'Replica' }[/** @type {string} */ (key.multi_region)] ?? 'Single Region',
    key.origin === 'AWS_KMS' ? null : h('small', null, `Origin ${key.origin}`)),
  h('td', { class: key.rotation_days ? '' : 'nothing' }, key.rotation_days ? `Every ${count(key.rotation_days)} days` : '–'),
  h('td', null, moment(key.created_ms).slice(0, 16)));

/**
 * A search, and the pages of what it finds.
 * @param {string} label
 * @param {() => void} load
 */
export function finder(label, load) {
  let from = 0;
  let rows = 50;
  let typing = 0;
  const search = h('input', {
    type: 'search', placeholder: 'Alias, ID, tag, description or account', 'aria-label': label, spellcheck: false,
    oninput: () => {
      clearTimeout(typing);
      typing = setTimeout(() => {
        from = 0;
        load();
      }, 150);
    },
  });
  const told = h('p', { class: 'soft', role: 'status' });
  const [back, forth] = [-1, 1].map((way) => h('button', {
    type: 'button', onclick: () => {
      from += way * rows;
      load();
    },
  }, way < 0 ? 'Newer' : 'Older'));
  return {
    part: h('div', { class: 'tools' }, search, told, h('div', { class: 'pages' }, back, forth)),
    asked: () => ({ search: search.value, from }),
    /** @param {string} words */
    say: (words) => void fill(told, words),
    /**
     * @param {{ keys: any[], found: number, all: number, rows: number }} page
     * @param {[string, string]} names of one and of several
     */
    follow(page, names) {
      rows = page.rows;
      const last = from + page.keys.length;
      const some = search.value.trim() ? ` found among ${many(page.all, 'key')}` : '';
      const all = many(page.found, ...names);
      fill(told, page.found > rows ? `${count(from + 1)} to ${count(last)} of ${all}${some}` : `${all}${some}`);
      back.hidden = forth.hidden = page.found <= rows;
      back.disabled = from === 0;
      forth.disabled = last >= page.found;
    },
  };
}

/**
 * @param {HTMLElement} main
 * @param {{ regions: string[] }} frame
 * @param {string} region
 */
export async function keysView(main, frame, region) {
  let asked = 0;
  const body = h('tbody');

  async function load() {
    const nth = ++asked;
    try {
      const page = await show('keys', { region, ...find.asked() });
      // A later question has overtaken this one.
      if (nth !== asked) return;
      fill(body, page.keys.length ? page.keys.map((/** @type {any} */ key) => row(key, region))
        : h('tr', null, h('td', { colspan: 7, class: 'none' }, page.all ? 'No keys match the search.' : 'This Region has no keys. Create the first one.')));
      find.follow(page, ['key', 'keys']);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      find.say(error.message);
    }
  }

  const find = finder('Search keys', load);
  const headings = ['Key', 'Description', 'State', 'Spec and usage', 'Regionality', 'Rotation', 'Created'];
  fill(main,
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Keys'), tabs(frame.regions, 'keys', region),
      h('a', { class: 'button', href: `#/stores/${region}` }, 'Key stores'),
      h('a', { class: 'button main acts', href: `#/create/${region}` }, 'Create key')),
    find.part,
    h('div', { class: 'wide card' }, h('table', { class: 'keys' }, h('thead', null, h('tr', null, headings.map((text) => h('th', { scope: 'col' }, text)))), body)));
  await load();
}
