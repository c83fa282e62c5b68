// Finds the aliases of the keys on the Calls page. A call records only its key's ID, so these are the current aliases.

import { show } from './server.js';
import { cluster, subscribe, unavailable } from './store.js';

/** @import { KeysPage } from './search.js' */

/** The most IDs in one query, which is the size of a page of keys. */
const IDS_MAX = 50;

/** A query scans all keys of its Region, so the next one waits at least this long, and this many times as long as it took. */
const [PAUSE_MS, PAUSE_FACTOR] = [400, 4];

/**
 * Returns a page of keys, or nothing if the Region cannot be read. The rows then show IDs alone.
 * @param {string} region
 * @param {Record<string, string>} query
 * @param {AbortSignal} signal
 * @returns {Promise<KeysPage['keys'] | undefined>}
 */
async function keysIn(region, query, signal) {
  if (unavailable(region)) return undefined;
  return show('keys', { region, ...query }, signal).then(({ keys }) => keys, () => undefined);
}

/**
 * Keeps the aliases of some keys current.
 * @param {(region: string) => string[]} idsIn returns the IDs of the keys that the page shows
 * @param {() => void} onChange
 * @param {AbortSignal} signal
 */
export function followAliases(idsIn, onChange, signal) {
  /** The aliases by Region and key ID. @type {Map<string, Map<string, string[]>>} */
  const aliases = new Map();
  /** The log position and the keys of each Region's last query. @type {Map<string, string>} */
  const loaded = new Map();
  /** @type {Set<string>} */
  const busy = new Set();

  /** @param {import('./health.js').RegionReport} region */
  async function load({ name, nodes }) {
    const ids = [...new Set(idsIn(name))].sort();
    const version = JSON.stringify([nodes.map(({ status }) => status?.applied), ids]);
    if (!ids.length || busy.has(name) || loaded.get(name) === version) return;

    busy.add(name);
    const began = performance.now();
    const found = new Map();
    let isComplete = true;
    for (let from = 0; from < ids.length && isComplete; from += IDS_MAX) {
      const keys = await keysIn(name, { ids: ids.slice(from, from + IDS_MAX).join() }, signal);
      isComplete = Boolean(keys);
      // Chosen IDs can repeat across accounts. Such a key gets no alias, instead of perhaps another key's.
      for (const key of keys ?? []) found.set(key.id, found.has(key.id) ? [] : key.aliases);
    }

    if (isComplete) {
      aliases.set(name, found);
      loaded.set(name, version);
      onChange();
    }
    setTimeout(() => busy.delete(name), Math.max(PAUSE_MS, (performance.now() - began) * PAUSE_FACTOR));
  }

  const refresh = () => cluster.regions.forEach(load);
  subscribe(refresh, signal);
  return {
    refresh,
    /** @param {string} region @param {string} id */
    of: (region, id) => aliases.get(region)?.get(id) ?? [],
  };
}
