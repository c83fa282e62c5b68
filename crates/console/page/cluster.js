// The cluster as it is now: Regions, their nodes, who leads, what waits between Regions; and buttons that break it.

import { ask, field } from './actions.js';
import { clock, count, fill, h, length, many, moment, say, tell } from './dom.js';
import { SHOWN_MS, changesASecond, forget, lanes, leaderOf, moments, note, partOf, shownMs } from './moments.js';
import { Refusal, act, follow } from './server.js';
import { timeline } from './timeline.js';

/** @import { Minutes, NodeTold, Part, RegionTold } from './moments.js' */
/** @import { Second } from './timeline.js' */

/** What is drawn moves on by about so much of its width at a time. */
const STEP = 1 / 120;

/** @type {Record<Part, string>} */
const WORDS = {
  leader: 'leader', deposed: 'deposed', follower: 'follower', candidate: 'candidate', learner: 'learner',
  paused: 'paused', killed: 'killed', stopped: 'stopped',
};

/**
 * What a person can do to a node: the button, its request, and the command that does it too.
 * @type {Record<string, { label: string, at: Part[], path: string, request: (node: string) => object, line: string }>}
 */
const DEEDS = {
  kill: {
    label: 'Kill', at: ['leader', 'deposed', 'follower', 'candidate', 'learner', 'paused', 'stopped'],
    path: 'nodes', request: (node) => ({ do: 'kill', node }), line: 'keyrum cluster kill',
  },
  pause: {
    label: 'Pause', at: ['leader', 'deposed', 'follower', 'candidate', 'learner'],
    path: 'nodes', request: (node) => ({ do: 'pause', node }), line: 'keyrum cluster pause',
  },
  cut: {
    label: 'Isolate', at: ['leader', 'deposed', 'follower', 'candidate', 'learner'],
    path: 'links', request: (party) => ({ party }), line: 'keyrum fault cut',
  },
  resume: {
    label: 'Resume', at: ['paused'], path: 'nodes', request: (node) => ({ do: 'resume', node }), line: 'keyrum cluster resume',
  },
  restart: {
    label: 'Restart', at: ['leader', 'deposed', 'follower', 'candidate', 'learner', 'killed', 'stopped'],
    path: 'nodes', request: (node) => ({ do: 'restart', node }), line: 'keyrum cluster restart',
  },
};

/**
 * Does something to a node, a Region or all, and tells of it.
 * @param {string} path
 * @param {object} request
 * @param {string} line
 * @param {string} done
 */
async function deed(path, request, line, done) {
  try {
    const told = await act(path, request);
    const words = told.done?.join('; ');
    tell(words === undefined ? done : words || 'There were no faults to clear', { line });
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    tell(error.message, { bad: true, line });
  }
}

/** @param {string} party */
const cutOff = (party) => deed('links', { party }, `keyrum fault cut ${party}`, `${party} is isolated from all other Regions until you choose Heal all`);

/** @param {string} party */
function slowDown(party) {
  const ms = h('input', { type: 'number', min: '1', max: '300000', required: true, value: '80' });
  ask({
    title: `Delay ${party}`, verb: 'Delay', body: field('One-way delay in milliseconds', ms),
    words: 'Adds latency to all traffic between this Region and other Regions until you choose Heal all. With about 200 ms or more, new connections cannot be established.',
    line: () => `keyrum fault delay ${ms.value}ms ${party}`,
    run: async () => {
      await act('links', { party, later_by_ms: Number(ms.value) });
      return `Traffic to and from ${party} is delayed by ${ms.value} ms`;
    },
  });
}

const PERIODS = [['1d', '1 day', 1], ['30d', '30 days', 30], ['365d', '1 year', 365]];

function advance() {
  const choice = h('select', { name: 'by' }, PERIODS.map(([value, label]) => h('option', { value }, label)));
  const days = () => Number(PERIODS.find(([value]) => value === choice.value)?.[2]);
  ask({
    title: 'Advance the clocks',
    words: 'Advances the clocks of all Regions together. Rotations, expirations and deletions that become due take place. You cannot move the clocks back.',
    body: h('label', null, 'Time to add', choice),
    verb: 'Advance',
    line: () => `keyrum clock advance ${choice.value}`,
    run: async () => {
      const told = await act('clock', { by_ms: days() * 86_400_000 });
      const sum = (/** @type {string} */ name) => told.moved.reduce((/** @type {number} */ all, /** @type {any} */ one) => all + one[name], 0);
      return `The time is now ${moment(told.moved[0].now_ms)}. ${many(sum('keys_rotated'), 'key')} rotated, ${count(sum('keys_deleted'))} deleted`;
    },
  });
}

/** @param {string} name */
const svg = (name) => document.createElementNS('http://www.w3.org/2000/svg', name);

/**
 * A node's last minutes: blocks while it led, a line while it followed, nothing while it was gone.
 * @param {Element} strip
 * @param {string} name
 * @param {number} id
 * @param {number} now
 */
function drawLane(strip, name, id, now) {
  const x = (/** @type {number} */ at) => Math.max(0, 100 - ((now - at) / shownMs(now)) * 100);
  const drawn = (lanes.get(name) ?? []).map((stretch) => {
    const bar = svg('rect');
    const leads = stretch.part === 'leader';
    const [y, height] = leads ? [3, 16] : stretch.part === 'follower' || stretch.part === 'learner' ? [10, 2] : [7, 8];
    const left = x(stretch.from);
    for (const [attribute, value] of Object.entries({
      x: `${left}%`, width: `${Math.max(0.1, x(stretch.to) - left)}%`, y, height, class: leads ? `leads-${((id - 1) % 6) + 1}` : stretch.part,
    })) bar.setAttribute(attribute, String(value));
    return bar;
  });
  strip.replaceChildren(...drawn);
}

/**
 * A node's row, and how it follows the node.
 * @param {string} region
 * @param {number} id
 */
function nodeRow(region, id) {
  const name = `${region}/${id}`;
  const part = h('span', { class: 'part' });
  const applied = h('span', { class: 'number' });
  const behind = h('span', { class: 'soft' });
  const trouble = h('p', { class: 'trouble' });
  const strip = svg('svg');
  strip.setAttribute('class', 'lane');
  strip.setAttribute('aria-hidden', 'true');
  const buttons = Object.entries(DEEDS).map(([verb, { label, at, path, request, line }]) => ({
    at,
    button: h('button', {
      type: 'button', class: 'quiet', 'data-verb': verb, 'aria-label': `${label} ${name}`,
      onclick: () => deed(path, request(name), `${line} ${name}`, `${name} is isolated from all other nodes until you choose Heal all`),
    }, label),
  }));
  const row = h('li', { class: 'node', 'data-node': name, 'data-nth': ((id - 1) % 6) + 1 },
    h('div', { class: 'who' }, h('b', null, `Node ${id}`), part),
    h('div', { class: 'log' }, h('span', { class: 'soft' }, 'applied '), applied, behind),
    h('div', { class: 'deeds acts' }, buttons.map(({ button }) => button)),
    trouble);
  row.insertBefore(strip, row.children[2]);
  return {
    row,
    /**
     * @param {RegionTold} told
     * @param {NodeTold} node
     * @param {number} now
     * @param {boolean} draws
     */
    follow(told, node, now, draws) {
      const is = partOf(told, node);
      if (draws || row.dataset.part !== is) drawLane(strip, name, id, now);
      if (row.dataset.part !== is) row.dataset.part = is;
      say(part, WORDS[is]);
      const furthest = Math.max(...told.nodes.map((other) => other.status?.applied ?? 0));
      const own = node.status?.applied;
      say(applied, own === undefined || own === null ? '–' : count(own));
      const missing = own === undefined || own === null ? 0 : furthest - own;
      say(behind, missing > 0 ? ` · ${count(missing)} behind` : '');
      const notReady = is === 'paused' ? null : node.status?.not_ready;
      say(trouble, notReady ? `Not ready: ${notReady.reason}` : node.trouble ?? node.status?.stopped ?? node.status?.mutations_stopped ?? '');
      for (const { at, button } of buttons) button.hidden = !at.includes(is);
    },
  };
}

/** @param {string} region */
function regionCard(region) {
  const head = h('p', { class: 'soft state' });
  const list = h('ul', { class: 'nodes' });
  const channels = h('ul', { class: 'channels' });
  const apart = h('div', { class: 'apart acts' }, ...[/** @type {const} */ (['Isolate', cutOff]), /** @type {const} */ (['Delay…', slowDown])].map(([label, does]) => (
    h('button', { type: 'button', class: 'quiet', 'aria-label': `${label} ${region}`, onclick: () => does(region) }, label))));
  /** @type {Map<number, ReturnType<typeof nodeRow>>} */
  const rows = new Map();
  const card = h('section', { class: 'card region', 'aria-label': region, 'data-region': region },
    h('header', null, h('h2', null, region), head, apart, h('a', { href: `#/keys/${region}` }, 'Keys')), list, channels);
  return {
    card,
    /**
     * @param {RegionTold} told
     * @param {number} now
     * @param {boolean} draws
     */
    follow(told, now, draws) {
      if (told.nodes.some((node) => !rows.has(node.id)) || rows.size !== told.nodes.length) {
        rows.clear();
        for (const node of told.nodes) rows.set(node.id, nodeRow(region, node.id));
        fill(list, [...rows.values()].map(({ row }) => row));
      }
      for (const node of told.nodes) rows.get(node.id)?.follow(told, node, now, draws);
      const leader = leaderOf(told);
      // Alone, it has nobody to be cut from.
      apart.hidden = !told.nodes.some((node) => node.status?.channels.length);
      const speaks = leader ?? told.nodes.find((node) => node.status);
      const status = speaks?.status;
      card.classList.toggle('leaderless', !leader);
      const changes = Math.round(changesASecond(region));
      say(head, [
        leader ? `Node ${leader.id} is leader in term ${leader.status?.term}` : 'No leader: writes wait for an election',
        status && many(status.keys, 'key'),
        changes && `${many(changes, 'write')} per second`,
        status?.clock_offset_ms && `clock advanced by ${length(status.clock_offset_ms)}`,
      ].filter(Boolean).join(' · '));
      const lines = (leader?.status?.channels ?? []).map((channel) => {
        const waits = channel.waiting
          ? `${many(channel.waiting, 'message')} ${channel.waiting === 1 ? 'is pending' : 'are pending'}${channel.oldest_ms ? `, the oldest for ${length(channel.oldest_ms)}` : ''}`
          : `no pending messages, ${count(channel.delivered)} delivered`;
        const why = channel.broken ?? (channel.waiting ? channel.last_error : null);
        return `To ${channel.to}: ${waits}${why ? ` (${why})` : ''}`;
      });
      const text = lines.join('\n');
      if (channels.dataset.text !== text) {
        channels.dataset.text = text;
        fill(channels, lines.map((line) => h('li', null, line)));
      }
    },
  };
}

/**
 * @param {HTMLElement} main
 * @returns {() => void} ends the view
 */
export function clusterView(main) {
  const regions = h('div', { class: 'regions' });
  const seen = h('ol', { class: 'moments', role: 'log', 'aria-label': 'Cluster events' },
    h('li', { class: 'soft' }, 'No events yet. Kill the leader to watch an election.'));
  const faults = h('ul', { class: 'faults' });
  const inForce = h('section', { class: 'card', hidden: true }, h('h2', null, 'Active network and disk faults'), faults);
  const past = h('span');
  const calls = timeline();
  const axis = h('p', { class: 'axis soft', 'aria-hidden': 'true' }, past, h('span', null, 'now'));
  fill(main,
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Cluster'),
      h('button', { type: 'button', class: 'acts', onclick: advance }, 'Advance the clocks…'),
      h('button', {
        type: 'button', id: 'heal', class: 'acts', onclick: () => deed('nodes', { do: 'heal' }, 'keyrum fault heal', ''),
      }, 'Heal all')),
    regions, inForce,
    h('section', { class: 'card' }, h('h2', null, 'Events in the last ten minutes'), seen));

  /** @type {Map<string, ReturnType<typeof regionCard>>} */
  const cards = new Map();
  /** The newest moment of the list. @type {typeof moments[number] | undefined} */
  let listed;

  /** @type {Second[]} */
  let seconds = [];
  /** Up to when all is known. */
  let known = 0;
  let drawn = 0;
  let inForceNow = '';

  /** @param {Minutes} told */
  function look(told) {
    const now = told.now_ms;
    if (!told.regions) return;
    if (!known) forget();
    note(told, known);
    known = now;
    seconds = [...seconds, ...told.calls].filter(({ at_ms: at }) => at > now - SHOWN_MS);
    if (told.regions.some((region) => !cards.has(region.name)) || cards.size !== told.regions.length) {
      cards.clear();
      for (const region of told.regions) cards.set(region.name, regionCard(region.name));
      fill(regions, [...cards.values()].map(({ card }) => card), calls.part, axis);
    }
    const draws = told.calls.length > 0 || now - drawn >= shownMs(now) * STEP;
    for (const region of told.regions) cards.get(region.name)?.follow(region, now, draws);
    if (draws) {
      calls.follow(seconds, now);
      say(past, `${length(shownMs(now))} ago`);
      drawn = now;
    }
    const found = told.faults.at(-1)?.was ?? [];
    const text = found.map((fault) => `${fault.node}: ${fault.what}`).join('\n');
    if (text !== inForceNow) {
      inForceNow = text;
      inForce.hidden = !text;
      fill(faults, text.split('\n').map((line) => h('li', null, line)));
    }
    if (listed !== moments[0]) {
      const old = listed ? moments.indexOf(listed) : -1;
      if (old < 0) fill(seen);
      // Only what is new is put in, so that only that is read out.
      seen.prepend(...moments.slice(0, old < 0 ? undefined : old).map(({ at, text: words, bad }) => h('li', { class: bad ? 'bad' : '' }, h('time', null, clock(at)), words)));
      listed = moments[0];
    }
  }

  return follow('minutes', () => ({ since: known }), look, () => {
    // Another server may be there next, and remembers something else.
    known = 0;
    seconds = [];
  });
}
