// The actions that control nodes, links and clocks. Each is the operation behind the `keyrum` command that it shows.

import { keyrumCommand } from './commands.js';
import { openDialog, perform } from './dialog.js';
import { h } from './dom.js';
import { count, many, moment } from './format.js';
import { RequestError, act } from './server.js';
import { cluster } from './store.js';
import { field } from './widgets.js';

/**
 * @param {string} verb kill, pause, resume or restart
 * @param {string} node
 */
export const actOnNode = (verb, node) => perform(keyrumCommand(['kill', 'pause'].includes(verb) ? 'fault' : 'cluster', verb, node), async () => (await act('nodes', { do: verb, node })).done.join('; '));

/** @param {string} party a node or a Region */
export const isolate = (party) => perform(keyrumCommand('fault', 'cut', party), async () => {
  await act('links', { party });
  return `${party} is isolated from all other ${party.includes('/') ? 'nodes' : 'Regions'} until you choose Heal all`;
});

/** @param {string} party @param {string} other */
export const cutLink = (party, other) => perform(keyrumCommand('fault', 'cut', party, other), async () => {
  await act('links', { party, other });
  return `The link between ${party} and ${other} is cut`;
});

/** @param {string} region */
export const startOutage = (region) => perform(keyrumCommand('fault', 'outage', region), async () => {
  await act('outage', { region });
  return `${region} is down: its clients’ requests fail, and other Regions cannot reach it`;
});

/** @param {string} region */
export const endOutage = (region) => heal(faultsIn(region, 'outage'), `The outage of ${region} has ended`);

/** @param {string} region */
export const startLag = (region) => perform(keyrumCommand('fault', 'lag', region), async () => {
  await act('lag', { region });
  return `New writes in ${region} now stay invisible to its clients, until you choose End lag`;
});

/** @param {string} region */
export const endLag = (region) => heal(faultsIn(region, 'lag'), `All writes in ${region} are visible again`);

/**
 * Returns the command that injects a Region's throttle or delay, and then clears the previous one.
 * @param {string} region
 * @param {'throttle' | 'delay'} wanted
 * @param {string[]} words
 */
function replacement(region, wanted, words) {
  const previous = numbersOf(cluster.faults.filter((fault) => fault.setting === wanted && fault.region === region));
  return [keyrumCommand('fault', ...words), ...previous.map(healCommand)].join(' &&\n');
}

/** @param {string} region */
export function throttle(region) {
  const percent = h('input', { type: 'number', min: '1', max: '100', required: true, value: '50' });
  openDialog({
    title: `Throttle ${region}`, verb: 'Throttle', body: field('Percentage of requests', percent, 'Replaces the Region’s current percentage'),
    words: 'Fails KMS requests with ThrottlingException until you choose Heal all. AWS SDKs retry this error a few times.',
    command: () => replacement(region, 'throttle', ['answer', 'ThrottlingException', '--region', region, '--share', `${Number(percent.value)}%`]),
    run: async () => {
      await act('throttle', { region, share: Number(percent.value) / 100 });
      return `${percent.value}% of the KMS requests to ${region} are throttled`;
    },
  });
}

/** @param {number} number */
const healCommand = (number) => keyrumCommand('fault', 'heal', String(number));

export const healAll = () => perform(keyrumCommand('fault', 'heal'), async () => (await act('nodes', { do: 'heal' })).done.join('; ') || 'There were no faults to clear');

/**
 * Clears some faults, and leaves the others.
 * @param {number[]} numbers
 * @param {string} done
 */
export const heal = (numbers, done) => perform(numbers.map(healCommand).join(' &&\n'), async () => {
  for (const number of numbers) await act('heal', { number });
  return done;
});

export const hold = () => perform(keyrumCommand('fault', 'hold'), async () => {
  await act('hold', {});
  return 'Messages that end a transient state now wait for Step, for all keys';
});

/** @param {string} keyId the key that the user is looking at */
export const step = (keyId) => perform(keyrumCommand('test', 'step'), async () => {
  const { delivered, waiting } = await act('step', {});
  if (!delivered) return 'No message is held';
  const about = delivered.key && delivered.key !== keyId ? ` of another key, ${delivered.key},` : '';
  return `Delivered the ${delivered.message}${about} from ${delivered.from} to ${delivered.to}. ${many(waiting, 'message is', 'messages are')} waiting`;
});

/** @param {import('./moments.js').Fault[]} faults */
const numbersOf = (faults) => [...new Set(faults.map(({ number }) => number))];

/**
 * Returns the numbers of the faults of one kind on a Region's nodes.
 * @param {string} region
 * @param {string} wanted
 */
export const faultsIn = (region, wanted) => numbersOf(cluster.faults.filter((fault) => fault.kind === wanted && fault.region === region));

/** Returns the numbers of the active holds. */
export const holds = () => numbersOf(cluster.faults.filter(({ kind }) => kind === 'hold'));

/** Returns the Regions that have an injected outage. */
export const outages = () => [...new Set(cluster.faults.filter(({ kind }) => kind === 'outage').flatMap(({ region }) => region ?? []))];

/**
 * Returns the numbers of the faults that cut the link between two Regions, and no other link.
 * @param {string} one
 * @param {string} other
 */
export const cutsBetween = (one, other) => numbersOf(cluster.faults.filter(({ kind, region, with: ends }) => {
  const far = region === one ? other : region === other ? one : undefined;
  return far && kind === 'cut' && typeof ends === 'object' && ends?.these.includes(far);
}));

/**
 * Returns the numbers of the faults that cut a Region from all others.
 * @param {string} region
 */
export const isolationsOf = (region) => numbersOf(cluster.faults.filter((fault) => fault.kind === 'cut' && fault.with === 'other-regions' && fault.region === region));

/** @param {string} region */
export const endIsolation = (region) => heal(isolationsOf(region), `The isolation of ${region} has ended`);

/**
 * Clears the cuts of one link. An outage or an isolation also affects other links, and so stays.
 * @param {string} one
 * @param {string} other
 */
export function restoreLink(one, other) {
  const blocked = [one, other].find((region) => outages().includes(region) || isolationsOf(region).length);
  return heal(cutsBetween(one, other), blocked ? `The cut between ${one} and ${other} is cleared, but ${blocked} is still cut from all other Regions`
    : `The link between ${one} and ${other} is restored`);
}

/** @param {string} region */
export function delay(region) {
  const ms = h('input', { type: 'number', min: '1', max: '300000', required: true, value: '80' });
  openDialog({
    title: `Delay ${region}`, verb: 'Delay', body: field('One-way delay in milliseconds', ms, 'Replaces the Region’s current delay'),
    words: 'Adds latency to all traffic between this Region and other Regions until you choose Heal all. With about 200 ms or more, new connections cannot be established.',
    command: () => replacement(region, 'delay', ['delay', `${Number(ms.value)}ms`, region]),
    run: async () => {
      await act('delay', { region, by_ms: Number(ms.value) });
      return `Traffic to and from ${region} is delayed by ${ms.value} ms`;
    },
  });
}

/** @typedef {{ region: string, now_ms: number, keys_rotated: number, keys_deleted: number }} MovedClock */

/** Clocks that moved together report times that differ by less than this. */
const CLOCK_SPREAD_MS = 60_000;

/** Returns the new time of the Regions, and the work that became due. @param {MovedClock[]} moved */
function describeClocks(moved) {
  const times = moved.map(({ now_ms: now }) => now);
  const isEveryClock = moved.length === cluster.regions.length && Math.max(...times) - Math.min(...times) < CLOCK_SPREAD_MS;
  const time = isEveryClock ? moment(times[0]) : moved.map(({ region, now_ms: now }) => `${moment(now)} in ${region}`).join(', and ');
  const sum = (/** @type {'keys_rotated' | 'keys_deleted'} */ name) => moved.reduce((total, clock) => total + clock[name], 0);
  return `The time is now ${time}. ${many(sum('keys_rotated'), 'key')} rotated, ${count(sum('keys_deleted'))} deleted`;
}

export function advanceClocks() {
  const days = h('select', null, [[1, '1 day'], [30, '30 days'], [365, '1 year']].map(([value, label]) => h('option', { value }, label)));
  openDialog({
    title: 'Advance the clocks', verb: 'Advance', body: field('Time to add', days),
    words: 'Advances the clocks of all Regions together. Rotations, expirations and deletions that become due take place. You cannot move the clocks back.',
    command: () => keyrumCommand('clock', 'advance', `${days.value}d`),
    run: async () => {
      const { moved, problem } = await act('clock', { by_ms: Number(days.value) * 86_400_000 });
      // The dialog closes, because a second attempt would move the other clocks again.
      return problem ? { message: `${describeClocks(moved)}, but ${problem.replaceAll('\n', '. ')}`, remaining: keyrumCommand('clock', 'level') } : describeClocks(moved);
    },
  });
}

export const levelClocks = () => perform(keyrumCommand('clock', 'level'), async () => {
  const { moved, problem } = await act('level', {});
  if (problem) throw new RequestError(problem.replaceAll('\n', '. '));
  return moved.length ? `The clocks are level. ${describeClocks(moved)}` : 'The clocks are level';
});
