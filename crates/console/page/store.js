// The page's one store. The event stream feeds it the cluster's state, and it reloads each view's queries whenever the
// Regions that they read have changed. Views keep no copies and no timers of their own.

import { quorumLoss } from './health.js';
import { forget, record } from './moments.js';
import { RequestError, follow, requestError } from './server.js';

/** @import { RegionReport } from './health.js' */
/** @import { Fault, Minutes } from './moments.js' */

export const cluster = {
  /** Empty until the first event. @type {RegionReport[]} */
  regions: [],
  /** The Regions that start on first use, whether or not they are running. @type {string[]} */
  startable: [],
  /** @type {Fault[]} */
  faults: [],
  /** The server's time at the last event, or 0 while the stream is disconnected. */
  now: 0,
  /** The data directory. */
  directory: '',
  /** Whether this endpoint serves the control API. */
  hasControlApi: false,
  /** Why the stream is disconnected. @type {RequestError | undefined} */
  error: undefined,
};

export const regionNames = () => cluster.regions.map(({ name }) => name);

/** @type {Set<() => void>} */
const listeners = new Set();

/** Increases whenever every query must reload, whatever the stream reports. */
let generation = 0;

function publish() {
  for (const listener of [...listeners]) listener();
}

/** Reloads all queries. A write of this page then shows without waiting for the stream. */
export function invalidate() {
  generation += 1;
  publish();
}

/**
 * Calls a function now and after every change of the store, until the signal aborts.
 * @param {() => void} listener
 * @param {AbortSignal} [signal]
 */
export function subscribe(listener, signal) {
  if (signal?.aborted) return;
  listeners.add(listener);
  signal?.addEventListener('abort', () => listeners.delete(listener));
  listener();
}

let stream = new AbortController();

/** Connects to the event stream, or reconnects with a new operator token. */
export function connect() {
  stream.abort();
  stream = new AbortController();
  cluster.error = undefined;
  publish();
  follow('minutes', () => ({ since: cluster.now }), (/** @type {Minutes} */ event) => {
    cluster.startable = event.startable_regions ?? cluster.startable;
    if (!event.regions) return;
    if (!cluster.now) {
      // The server may have restarted with other data.
      forget();
      generation += 1;
    }
    record(event, cluster.now);
    Object.assign(cluster, {
      regions: event.regions, faults: event.faults.at(-1)?.was ?? [], now: event.now_ms,
      directory: event.data_directory, hasControlApi: event.control_api, error: undefined,
    });
    publish();
  }, (error) => {
    Object.assign(cluster, { now: 0, error });
    publish();
  }, stream.signal);
}

/** Returns whether faults partition all running nodes of a Region from their clients. @param {RegionReport} region */
export function isCutOff({ name, nodes }) {
  const running = nodes.filter(({ condition }) => condition === 'running');
  const cuts = cluster.faults.filter((fault) => fault.kind === 'cut' && fault.with === 'clients');
  return running.length > 0 && running.every(({ id }) => cuts.some(({ node }) => node === `${name}/${id}`));
}

/**
 * Returns the error of a Region that has no quorum or is cut off from its clients. Requests to it would only time out,
 * and occupy the browser's few connections meanwhile.
 * @param {string} name
 */
export function unavailable(name) {
  const region = cluster.regions.find((candidate) => candidate.name === name);
  if (region && quorumLoss(region)) return new RequestError(`${name} has no quorum.`, 'NoQuorum', { transient: true });
  return region && isCutOff(region) ? new RequestError(`${name} is cut off from its clients.`, 'CutOff', { transient: true }) : undefined;
}

/** Returns a text that changes whenever a read from these Regions may return something else. @param {string[]} [names] */
function revision(names) {
  const regions = cluster.regions.filter(({ name }) => !names || names.includes(name));
  const logs = regions.map((region) => [region.name, quorumLoss(region), region.nodes.map(({ status }) => [status?.applied, status?.digest])]);
  return JSON.stringify([generation, logs, cluster.faults.map(({ number }) => number)]);
}

/** The pause before a query that failed, or whose result changes with time alone, is reloaded. */
const RETRY_MS = 1500;

/** The shortest pause between two loads of a query while its Regions keep changing. */
const PAUSE_MS = 400;

/** An expensive query pauses for this many times as long as it took. */
const EXPENSIVE_PAUSE_FACTOR = 4;

/**
 * @template T
 * @typedef {object} Query
 * @property {string[]} [regions] the Regions that it reads; all by default
 * @property {(signal: AbortSignal) => Promise<T>} load
 * @property {boolean} [needsQuorum] whether it fails at once while one of `regions` is unavailable
 * @property {(signal: AbortSignal) => Promise<string>} [version] a cheap check: `load` is skipped while this returns the same
 * @property {boolean} [isExpensive] whether a load can keep the server busy for seconds
 * @property {(value: T) => boolean} [changesWithTime] whether a value can change without a log entry
 */

/**
 * A query's result. After a transient error, `value` is the last value that was loaded.
 * @template T
 * @typedef {{ value?: T, error?: RequestError }} Result
 */

/**
 * Keeps a query's result current until the signal aborts, and reports each result that differs from the previous one.
 * @template T
 * @param {Query<T>} query
 * @param {(result: Result<T>) => void} onResult
 * @param {AbortSignal} signal
 */
export function watch({ regions, load, needsQuorum, version, isExpensive, changesWithTime }, onResult, signal) {
  /** @type {Result<T>} */
  let result = {};
  let [loaded, loadedVersion, reported] = ['', '', ''];
  let busy = false;
  let retry = 0;

  async function refresh() {
    const down = needsQuorum && regions?.map(unavailable).find(Boolean);
    if (down) throw down;
    const prefix = `${generation} ${cluster.faults.length} `;
    const current = version && await version(signal).then((text) => prefix + text, () => '');
    if (current && current === loadedVersion) return;
    result = { value: await load(signal) };
    loadedVersion = current ?? '';
  }

  async function update() {
    if (busy || signal.aborted || loaded === revision(regions)) return;
    clearTimeout(retry);
    busy = true;
    loaded = revision(regions);
    const [began, startedIn] = [performance.now(), generation];
    try {
      await refresh();
    } catch (thrown) {
      if (signal.aborted) return;
      const error = requestError(thrown);
      result = { value: error.transient ? result.value : undefined, error };
      loadedVersion = '';
    }
    if (signal.aborted) return;
    const text = JSON.stringify([result.value, result.error?.message]);
    if (text !== reported) onResult(result);
    reported = text;
    if (result.error?.transient || (result.value !== undefined && changesWithTime?.(result.value))) {
      retry = setTimeout(() => {
        [loaded, loadedVersion] = ['', ''];
        update();
      }, RETRY_MS);
    }
    // A slow query pauses longer, so that an open page cannot keep a busy Region busier.
    const took = performance.now() - began;
    const pause = generation === startedIn ? Math.max(PAUSE_MS, isExpensive ? took * EXPENSIVE_PAUSE_FACTOR : Math.min(took, RETRY_MS)) : 0;
    setTimeout(() => {
      busy = false;
      update();
    }, pause);
  }

  subscribe(update, signal);
}
