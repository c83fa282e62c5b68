// The last minutes of the cluster: who led when, what stood still, and what happened. What was before the page was
// opened, the server remembers.

import { length } from './dom.js';

/**
 * A node as `GET cluster` tells of it.
 * @typedef {{ id: number, condition: string, trouble: string | null, status?: Status }} NodeTold
 *
 * @typedef {{ role: string, term: number, leader: number | null, last_log: number | null, applied: number | null,
 *   keys: number, region_clock: number, clock_offset_ms: number, stopped: string | null,
 *   mutations_stopped: string | null, channels: Channel[], not_ready?: { cause: string, reason: string } | null }} Status
 *
 * @typedef {{ to: string, waiting: number, delivered: number, oldest_ms: number | null, last_error: string | null,
 *   broken: string | null }} Channel
 *
 * @typedef {{ name: string, nodes: NodeTold[] }} RegionTold
 *
 * What a node does: a part in its group, or why it has none.
 * @typedef {'leader' | 'deposed' | 'follower' | 'candidate' | 'learner' | 'paused' | 'killed' | 'stopped'} Part
 *
 * @typedef {{ from: number, to: number, part: Part }} Stretch
 */

/** How far back the lanes show at most; at first they show less. */
export const SHOWN_MS = 10 * 60_000;
const SHOWN_FIRST_MS = 30_000;

/** How many moments the list has. */
const REMEMBERED = 200;

/**
 * The node that leads: of several that think so, the one of the newest term. A leader without a quorum does not count.
 * @param {RegionTold} region
 */
export function leaderOf(region) {
  const leaders = region.nodes.filter((node) => node.condition === 'running' && node.status?.role === 'leader'
    && node.status.not_ready?.cause !== 'quorum');
  return leaders.reduce((/** @type {NodeTold | undefined} */ newest, node) => (
    newest && (newest.status?.term ?? 0) > (node.status?.term ?? 0) ? newest : node), undefined);
}

/**
 * @param {RegionTold} region
 * @param {NodeTold} node
 * @returns {Part}
 */
export function partOf(region, node) {
  if (node.condition === 'paused' || node.condition === 'killed') return node.condition;
  if (!node.status || node.status.stopped) return 'stopped';
  const role = /** @type {Part} */ (node.status.role);
  return role === 'leader' && leaderOf(region) !== node ? 'deposed' : role;
}

let began = 0;

/**
 * How far back the lanes show.
 * @param {number} now
 */
export const shownMs = (now) => Math.min(SHOWN_MS, Math.max(SHOWN_FIRST_MS, now - began));

/** @type {Map<string, Stretch[]>} */
export const lanes = new Map();

/** How far each Region's log had come in the last seconds. @type {Map<string, { at: number, applied: number }[]>} */
const logs = new Map();
const RATED_MS = 6000;

/**
 * How many entries a Region's log grows by in a second.
 * @param {string} region
 */
export function changesASecond(region) {
  const seen = logs.get(region) ?? [];
  const [first, last] = [seen[0], seen.at(-1)];
  return first && last && last.at > first.at ? ((last.applied - first.applied) * 1000) / (last.at - first.at) : 0;
}

/** The newest first. @type {{ at: number, text: string, bad: boolean }[]} */
export const moments = [];

/** @type {Map<string, { leader: number | undefined, since: number }>} */
const led = new Map();

const SAID = {
  killed: 'was killed', paused: 'is paused', stopped: 'has stopped', deposed: 'still acts as leader, but has been replaced or has lost its quorum',
};

/**
 * What `GET minutes` tells: the Regions now, the cluster and its faults whenever they changed, and the calls by seconds.
 * @typedef {{ now_ms: number, regions: RegionTold[] | null, cluster: { at_ms: number, was: RegionTold[] }[],
 *   faults: { at_ms: number, was: FaultTold[] }[], calls: import('./timeline.js').Second[] }} Minutes
 *
 * @typedef {{ node: string, what: string, number: number }} FaultTold
 */

/** Forgets what the page has seen: the server remembers it. */
export function forget() {
  for (const known of [lanes, led, faults, logs]) known.clear();
  moments.length = 0;
  began = 0;
}

/**
 * Notes what has changed.
 * @param {Minutes} told
 * @param {number} since by the server's clock, as all of it
 */
export function note(told, since) {
  const { now_ms: now, regions, cluster } = told;
  const changes = [
    ...cluster.map(({ at_ms: at, was }, nth) => ({ at, was, until: cluster[nth + 1]?.at_ms ?? now })),
    ...told.faults.map(({ at_ms: at, was }) => ({ at, faulty: was })),
  ].sort((one, other) => one.at - other.at);
  began ||= changes[0]?.at ?? now;
  for (const change of changes) {
    if ('faulty' in change) {
      noteFaults(change.faulty, change.at);
      continue;
    }
    // It was so all the time.
    for (const at of [Math.max(change.at, since), change.until]) {
      for (const region of change.was) {
        for (const node of region.nodes) noteNode(region, node, at);
        noteLeader(region, at);
      }
    }
  }
  for (const region of regions ?? []) {
    const applied = Math.max(...region.nodes.map((node) => node.status?.applied ?? 0));
    const recent = (logs.get(region.name) ?? []).filter(({ at }) => at > now - RATED_MS);
    logs.set(region.name, [...recent, { at: now, applied }]);
  }
  moments.length = Math.min(moments.length, REMEMBERED);
}

/** What is in force, by its number. @type {Map<number, string>} */
const faults = new Map();

/**
 * @param {FaultTold[]} told
 * @param {number} now
 */
function noteFaults(told, now) {
  for (const [number, words] of faults) {
    if (told.some((fault) => fault.number === number)) continue;
    faults.delete(number);
    add(now, `${words}: cleared`, false);
  }
  for (const { number, what } of told) {
    if (faults.has(number)) continue;
    const nodes = new Set(told.filter((fault) => fault.number === number).map(({ node }) => node));
    const words = `${[...nodes].join(', ')}: ${what}`;
    faults.set(number, words);
    add(now, words, true);
  }
}

/**
 * @param {RegionTold} region
 * @param {NodeTold} node
 * @param {number} now
 */
function noteNode(region, node, now) {
  const name = `${region.name}/${node.id}`;
  const part = partOf(region, node);
  const lane = (lanes.get(name) ?? []).filter((stretch) => stretch.to > now - SHOWN_MS);
  lanes.set(name, lane);
  const last = lane.at(-1);
  if (last) last.to = now;
  if (last?.part === part) return;
  lane.push({ from: now, to: now, part });
  if (!last) return;
  const away = ['killed', 'paused', 'stopped'];
  if (part in SAID) {
    const reason = part === 'stopped' ? node.trouble ?? node.status?.stopped : undefined;
    add(now, `${name} ${SAID[/** @type {keyof typeof SAID} */ (part)]}${reason ? `: ${reason}` : ''}`, true);
  } else if (away.includes(last.part)) {
    add(now, `${name} ${last.part === 'paused' ? 'has resumed' : 'has restarted'}`, false);
  }
}

/**
 * @param {RegionTold} region
 * @param {number} now
 */
function noteLeader(region, now) {
  const leader = leaderOf(region);
  const before = led.get(region.name);
  if (before && before.leader === leader?.id) return;
  led.set(region.name, { leader: leader?.id, since: now });
  if (!before) return;
  if (!leader) {
    add(now, `${region.name} has no leader`, true);
    return;
  }
  const after = before.leader === undefined ? `, ${length(now - before.since)} after the previous leader was lost` : '';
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
