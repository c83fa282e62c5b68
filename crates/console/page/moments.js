// The last minutes of the cluster: each node's role over time, the requests of each second, and a list of events. The
// server remembers the time before the page was opened.

import { duration } from './format.js';
import { leaderOf, roleOf } from './health.js';

/** @import { NodeReport, RegionReport, Role } from './health.js' */

/**
 * One event of the stream: the Regions now, the cluster and its faults at each change, and the requests by second.
 * @typedef {{ now_ms: number, regions: RegionReport[] | null, cluster: { at_ms: number, was: RegionReport[] }[],
 *   faults: { at_ms: number, was: Fault[] }[], calls: Second[], data_directory: string, control_api: boolean,
 *   startable_regions?: string[] }} Minutes
 *
 * One holder's part of an active fault. `with` names the other ends of a network fault, and `summary` describes all parts.
 * `setting` marks a throttle or a delay of the whole `region`, which a new one replaces.
 * @typedef {{ node: string, region: string | null, what: string, summary: string, number: number, kind: string,
 *   setting: 'throttle' | 'delay' | null, with: string | { these: string[] } | null }} Fault
 *
 * The requests of one second. `half_ms` is their p50 latency, and `most_ms` their p99.
 * @typedef {{ at_ms: number, done: number, refused: number, failed: number, half_ms: number | null, most_ms: number | null }} Second
 *
 * @typedef {{ from: number, to: number, part: Role }} Stretch
 */

/** How far back the lanes reach at most, and at first. */
const SHOWN_MS = 10 * 60_000;
const SHOWN_FIRST_MS = 30_000;

/** How many events the list keeps. */
const REMEMBERED = 200;

/** Oldest first. @type {Second[]} */
export const seconds = [];

let began = 0;

/**
 * How far back the lanes show.
 * @param {number} now
 */
export const shownMs = (now) => Math.min(SHOWN_MS, Math.max(SHOWN_FIRST_MS, now - began));

/** @type {Map<string, Stretch[]>} */
export const lanes = new Map();

/** The description of each active fault, by its number. @type {Map<number, string>} */
export const activeFaults = new Map();

/** The greatest number of parts that each active fault has had. @type {Map<number, number>} */
const mostHolders = new Map();

/** The injected outages, oldest first. An active one has no end. @type {{ number: number, region: string, from: number, to?: number }[]} */
export const outagePeriods = [];

/** The partitions, oldest first, each with the parts of its holders. @type {{ number: number, parts: Fault[], from: number, to?: number }[]} */
export const partitionPeriods = [];

/** How far each Region's log had come in the last seconds. @type {Map<string, { at: number, applied: number }[]>} */
const logs = new Map();
const RATED_MS = 6000;

/**
 * How many entries a Region's log grows by in a second.
 * @param {string} region
 */
export function writesPerSecond(region) {
  const seen = logs.get(region) ?? [];
  const [first, last] = [seen[0], seen.at(-1)];
  return first && last && last.at > first.at ? ((last.applied - first.applied) * 1000) / (last.at - first.at) : 0;
}

/** The newest first. @type {{ at: number, text: string, bad: boolean }[]} */
export const moments = [];

/** Each Region's leader. `since` is unset until the page has seen a change. @type {Map<string, { leader: number | undefined, since: number | undefined }>} */
const led = new Map();

const EVENTS = {
  killed: 'was killed', paused: 'is paused', stopped: 'has stopped', deposed: 'still acts as leader, but has been replaced or has lost its quorum',
};

/** Forgets what the page has seen: the server remembers it. */
export function forget() {
  for (const known of [lanes, led, activeFaults, mostHolders, logs]) known.clear();
  moments.length = seconds.length = outagePeriods.length = partitionPeriods.length = 0;
  began = 0;
}

/**
 * Records an event of the stream.
 * @param {Minutes} report
 * @param {number} since the server's time at the previous event
 */
export function record(report, since) {
  const { now_ms: now, regions, cluster } = report;
  const changes = [
    ...cluster.map(({ at_ms: at, was }, nth) => ({ at, was, until: cluster[nth + 1]?.at_ms ?? now })),
    ...report.faults.map(({ at_ms: at, was }) => ({ at, faulty: was })),
  ].sort((one, other) => one.at - other.at);
  began ||= changes[0]?.at ?? now;
  for (const change of changes) {
    if ('faulty' in change) {
      recordFaults(change.faulty, change.at);
      continue;
    }
    // The state lasted for the whole interval.
    for (const at of [Math.max(change.at, since), change.until]) {
      for (const region of change.was) {
        for (const node of region.nodes) recordNode(region, node, at);
        recordLeader(region, at);
      }
    }
  }
  for (const region of regions ?? []) {
    const applied = Math.max(...region.nodes.map((node) => node.status?.applied ?? 0));
    const recent = (logs.get(region.name) ?? []).filter(({ at }) => at > now - RATED_MS);
    logs.set(region.name, [...recent, { at: now, applied }]);
  }
  seconds.push(...report.calls);
  while (seconds.length && seconds[0].at_ms <= now - SHOWN_MS) seconds.shift();
  for (const periods of [outagePeriods, partitionPeriods]) {
    while ((periods[0]?.to ?? now) <= now - SHOWN_MS) periods.shift();
  }
  moments.length = Math.min(moments.length, REMEMBERED);
}

/**
 * @param {Fault[]} report
 * @param {number} now
 */
function recordFaults(report, now) {
  for (const [number, words] of activeFaults) {
    if (report.some((fault) => fault.number === number)) continue;
    for (const known of [activeFaults, mostHolders]) known.delete(number);
    for (const period of [...outagePeriods, ...partitionPeriods].filter((other) => other.number === number)) period.to ??= now;
    add(now, `${words}: cleared`, false);
  }
  const outageOf = (/** @type {number} */ number) => outagePeriods.find((period) => period.number === number && !period.to);
  for (const { number, kind, region } of report) {
    if (kind === 'outage' && region && !outageOf(number)) outagePeriods.push({ number, region, from: now });
  }
  recordPartitions(report.filter(({ kind }) => kind === 'cut'), now);
  for (const { number, summary } of report) {
    const outage = outageOf(number);
    const words = outage ? `Outage of ${outage.region}: ${summary}` : summary;
    if (!activeFaults.has(number)) add(now, words, true);
    // A fault that is being cleared, or whose nodes are killed, is reported by fewer holders and so described differently.
    const holders = report.filter((fault) => fault.number === number).length;
    if (activeFaults.has(number) && holders < (mostHolders.get(number) ?? 0)) continue;
    mostHolders.set(number, holders);
    activeFaults.set(number, words);
  }
}

/**
 * Starts a period for each new partition. A sample can catch a fault that has reached only some of its holders.
 * @param {Fault[]} cuts
 * @param {number} now
 */
function recordPartitions(cuts, now) {
  for (const number of new Set(cuts.map((cut) => cut.number))) {
    const parts = cuts.filter((cut) => cut.number === number);
    const active = partitionPeriods.find((period) => period.number === number && !period.to);
    const isSame = active?.parts.some((known) => parts.some(({ node, what }) => node === known.node && what === known.what));
    // Nodes without a supervisor use a cleared fault's number again, which can happen between two samples.
    if (active && !isSame) active.to = now;
    if (!active || !isSame) partitionPeriods.push({ number, parts, from: now });
    else if (parts.length >= active.parts.length) active.parts = parts;
  }
}

/**
 * @param {RegionReport} region
 * @param {NodeReport} node
 * @param {number} now
 */
function recordNode(region, node, now) {
  const name = `${region.name}/${node.id}`;
  const part = roleOf(region, node);
  // The last stretch reaches the present, however long ago it began.
  const last = lanes.get(name)?.at(-1);
  if (last) last.to = now;
  const lane = (lanes.get(name) ?? []).filter((stretch) => stretch.to > now - SHOWN_MS);
  lanes.set(name, lane);
  if (last?.part === part) return;
  lane.push({ from: now, to: now, part });
  if (!last) return;
  const away = ['killed', 'paused', 'stopped'];
  if (part in EVENTS) {
    const reason = part === 'stopped' ? node.trouble ?? node.status?.stopped : undefined;
    add(now, `${name} ${EVENTS[/** @type {keyof typeof EVENTS} */ (part)]}${reason ? `: ${reason}` : ''}`, true);
  } else if (away.includes(last.part)) {
    add(now, `${name} ${last.part === 'paused' ? 'has resumed' : 'has restarted'}`, false);
  }
}

/**
 * @param {RegionReport} region
 * @param {number} now
 */
function recordLeader(region, now) {
  const leader = leaderOf(region);
  const before = led.get(region.name);
  if (before && before.leader === leader?.id) return;
  led.set(region.name, { leader: leader?.id, since: before && now });
  if (!before) return;
  if (!leader) {
    add(now, `${region.name} has no leader`, true);
    return;
  }
  const after = before.leader === undefined && before.since !== undefined ? `, ${duration(now - before.since)} after the previous leader was lost` : '';
  add(now, `${region.name}/${leader.id} became leader in term ${leader.status?.term}${after}`, false);
}

/**
 * @param {number} at
 * @param {string} text
 * @param {boolean} bad
 */
function add(at, text, bad) {
  moments.unshift({ at, text, bad });
}
