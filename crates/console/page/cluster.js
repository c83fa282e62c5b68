// The Cluster page: the Regions, their nodes and leaders, the messages between them, and buttons that inject faults.

import { fill, h, redraw, setText, svg } from './dom.js';
import { actOnNode, advanceClocks, delay, endLag, endOutage, faultsIn, heal, healAll, isolate, levelClocks, outages, startLag, startOutage, throttle } from './faults.js';
import { clock, count, duration, many, sentence } from './format.js';
import { clockLagMs, leaderOf, quorumLoss, roleOf } from './health.js';
import { activeFaults, lanes, moments, outagePeriods, partitionPeriods, seconds, shownMs, writesPerSecond } from './moments.js';
import { isBetweenRegions, isLinkCut, partitions } from './partitions.js';
import { address } from './route.js';
import { cluster, subscribe } from './store.js';
import { timeAxis, timePosition, timeline } from './timeline.js';
import { card, legend, smallAction } from './widgets.js';

/** @import { Channel, NodeReport, RegionReport, Role } from './health.js' */
/** @import { Route } from './route.js' */

/** The timelines are redrawn when they have moved by this share of their width. */
const REDRAW_SHARE = 1 / 120;

/** @type {Role[]} */
const RUNNING = ['leader', 'deposed', 'follower', 'candidate', 'learner'];

/** Each button of a node, and the roles in which it is offered. @type {[string, Role[], (node: string) => unknown][]} */
const NODE_ACTIONS = [
  ['Kill', [...RUNNING, 'paused', 'stopped'], (node) => actOnNode('kill', node)],
  ['Pause', RUNNING, (node) => actOnNode('pause', node)],
  ['Isolate', RUNNING, isolate],
  ['Resume', ['paused'], (node) => actOnNode('resume', node)],
  ['Restart', [...RUNNING, 'killed', 'stopped'], (node) => actOnNode('restart', node)],
];

/**
 * Draws a node's roles over the last minutes, shades the outages of its Region, and hatches its partitions.
 * @param {Element} strip
 * @param {string} name
 */
function drawLane(strip, name) {
  const x = (/** @type {number} */ at) => timePosition(at, cluster.now);
  const span = (/** @type {number} */ from, to = cluster.now) => ({ x: `${x(from)}%`, width: `${Math.max(0.1, x(to) - x(from))}%` });
  const roles = (lanes.get(name) ?? []).map(({ from, to, part }) => {
    const height = part === 'leader' ? 16 : part === 'follower' || part === 'learner' ? 2 : 8;
    return svg('rect', { ...span(from, to), y: 11 - height / 2, height, class: part });
  });
  const periods = outagePeriods.filter(({ region, to = cluster.now }) => name.startsWith(`${region}/`) && x(to) > 0);
  const cuts = partitionPeriods.filter(({ parts, to = cluster.now }) => parts.some((part) => partitions(part, name)) && x(to) > 0);
  fill(strip, roles,
    periods.map(({ from, to }) => svg('rect', { ...span(from, to), height: '100%', class: 'outage' })),
    cuts.map(({ from, to, parts }) => fill(svg('rect', { ...span(from, to), height: '100%', class: 'partition' }), fill(svg('title'), parts[0].summary))));
}

/** Returns the pattern with which the lanes hatch a partition. */
const hatching = () => fill(svg('svg', { class: 'patterns', 'aria-hidden': 'true' }),
  fill(svg('pattern', { id: 'hatching', width: 7, height: 7, patternUnits: 'userSpaceOnUse', patternTransform: 'rotate(45)' }),
    svg('rect', { width: 7, height: 7, class: 'veil' }), svg('rect', { width: 2, height: 7 })));

/**
 * Returns a node's row, and a function that updates it.
 * @param {string} region
 * @param {number} id
 */
function nodeRow(region, id) {
  const name = `${region}/${id}`;
  const [role, applied, behind] = ['part', 'number', 'soft'].map((kind) => h('span', { class: kind }));
  const cut = h('span', { class: 'badge bad cut', hidden: true }, 'cut');
  const problem = h('p', { class: 'trouble' });
  const strip = svg('svg', { class: 'lane', 'aria-hidden': 'true' });
  const buttons = NODE_ACTIONS.map(([label, , run]) => smallAction(label, name, () => run(name)));
  const element = h('li', { class: 'node', 'data-node': name },
    h('div', { class: 'who' }, h('b', null, `Node ${id}`), role, cut),
    h('div', { class: 'log' }, h('span', { class: 'soft' }, 'applied '), applied, behind),
    strip, h('div', { class: 'deeds acts' }, buttons), problem);
  return {
    element,
    /**
     * @param {RegionReport} report
     * @param {NodeReport} node
     * @param {boolean} redraws
     */
    update(report, node, redraws) {
      const current = roleOf(report, node);
      const cuts = [...new Set(cluster.faults.filter((fault) => partitions(fault, name) && !isBetweenRegions(fault)).map(({ summary }) => summary))].join('\n');
      if (redraws || element.dataset.part !== current || cut.title !== cuts) drawLane(strip, name);
      if (cut.title !== cuts) Object.assign(cut, { title: cuts, hidden: !cuts });
      if (element.dataset.part !== current) element.dataset.part = current;
      setText(role, current === 'deposed' ? 'leader, no quorum' : current);
      const own = node.status?.applied ?? undefined;
      const missing = own === undefined ? 0 : Math.max(...report.nodes.map((other) => other.status?.applied ?? 0)) - own;
      setText(applied, own === undefined ? '–' : count(own));
      setText(behind, missing > 0 ? ` · ${count(missing)} behind` : '');
      const notReady = current === 'paused' ? null : node.status?.not_ready;
      setText(problem, notReady ? `Not ready: ${notReady.reason}` : node.trouble ?? node.status?.stopped ?? node.status?.mutations_stopped ?? '');
      const hadFocus = buttons.find((button) => button === document.activeElement);
      for (const [nth, button] of buttons.entries()) button.hidden = !NODE_ACTIONS[nth][1].includes(current);
      if (hadFocus?.hidden) buttons.findLast((button) => !button.hidden)?.focus();
    },
  };
}

/** Describes the messages for another Region. @param {Channel} channel */
function describeChannel(channel) {
  const pending = channel.waiting
    ? `${many(channel.waiting, 'message is', 'messages are')} pending${channel.oldest_ms ? `, the oldest for ${duration(channel.oldest_ms)}` : ''}`
    : `no pending messages, ${count(channel.delivered)} delivered`;
  const cause = channel.broken ? 'the Regions have diverged' : channel.waiting && channel.last_error;
  return `${pending}${cause ? ` (${cause})` : ''}`;
}

/**
 * Returns a line for each Region to which this one has sent messages, or from which it is partitioned.
 * @param {RegionReport} report
 */
function linkLines(report) {
  const channels = leaderOf(report)?.status?.channels ?? [];
  const cut = cluster.regions.filter((other) => other !== report && isLinkCut(cluster.faults, report, other)).map(({ name }) => name);
  return [...new Set([...channels.map(({ to }) => to), ...cut])].map((to) => {
    const channel = channels.find((candidate) => candidate.to === to);
    return h('li', null, cut.includes(to) && h('b', { class: 'badge bad cut' }, 'Link cut'), `To ${to}`, channel && `: ${describeChannel(channel)}`);
  });
}

/**
 * Returns a Region's card, and a function that updates it.
 * @param {RegionReport} first
 */
function regionCard({ name, nodes }) {
  const summary = h('p', { class: 'soft state' });
  const channels = h('ul', { class: 'channels' });
  const links = [smallAction('Isolate', name, () => isolate(name)), smallAction('Delay…', name, () => delay(name))];
  const outage = smallAction('Outage', name, () => (outages().includes(name) ? endOutage : startOutage)(name));
  const lag = smallAction('Lag', name, () => (faultsIn(name, 'lag').length ? endLag : startLag)(name));
  const axis = timeAxis();
  const rows = nodes.map(({ id }) => nodeRow(name, id));
  const element = h('section', { class: 'card region', 'aria-label': name, 'data-region': name },
    h('header', null, h('h2', null, name), summary, h('div', { class: 'buttons acts' }, outage, smallAction('Throttle…', name, () => throttle(name)), lag, links), h('a', { href: address(['keys', name]) }, 'Keys')),
    h('ul', { class: 'nodes' }, rows.map((row) => row.element), axis.element), channels);
  return {
    element,
    /**
     * @param {RegionReport} report
     * @param {boolean} redraws
     */
    update(report, redraws) {
      for (const [nth, node] of report.nodes.entries()) rows[nth].update(report, node, redraws);
      const [leader, loss] = [leaderOf(report), quorumLoss(report)];
      if (redraws) axis.update(cluster.now);
      for (const link of links) link.hidden = cluster.regions.length < 2;
      const isDown = outages().includes(name);
      setText(outage, isDown ? 'End outage' : 'Outage');
      setText(lag, faultsIn(name, 'lag').length ? 'End lag' : 'Lag');
      for (const toggle of [outage, lag]) toggle.ariaLabel = `${toggle.textContent} ${name}`;
      const status = (leader ?? report.nodes.find((node) => node.status))?.status;
      element.classList.toggle('down', isDown || Boolean(loss));
      const writes = Math.round(writesPerSecond(name));
      setText(summary, [
        isDown && 'Injected outage',
        loss ? `No quorum: ${loss}` : leader ? `Node ${leader.id} is leader in term ${leader.status?.term}` : 'The leader does not respond to the console',
        status && many(status.keys, 'key'),
        writes > 0 && `${many(writes, 'write')} per second`,
        status?.clock_offset_ms && `clock advanced by ${duration(status.clock_offset_ms)}`,
      ].filter(Boolean).join(' · '));
      const lines = linkLines(report);
      if (channels.textContent !== lines.map((line) => line.textContent).join('')) fill(channels, lines);
    },
  };
}

/**
 * Returns the list of active faults, and of killed and paused nodes. It always has a line, so that the first fault moves
 * no button below it.
 * @param {AbortSignal} signal
 */
function faultList(signal) {
  const list = h('ul', { class: 'faults rows' });
  let shown = '';
  subscribe(() => {
    const faults = [...activeFaults].sort(([one], [other]) => one - other);
    const down = cluster.regions.flatMap(({ name, nodes }) => nodes
      .filter(({ condition }) => ['killed', 'paused'].includes(condition))
      .map(({ id, condition }) => [`${name}/${id}`, condition]));
    const current = JSON.stringify([faults, down]);
    if (shown === current) return;
    shown = current;
    const lines = faults.map(([number, words]) => h('li', null,
      h('span', null, h('b', { class: 'bad' }, `Fault ${number}`), ` ${words}`),
      smallAction('Heal', `fault ${number}`, () => heal([number], `Fault ${number} is cleared`))));
    lines.push(...down.map(([node, condition]) => h('li', null,
      h('span', null, h('b', { class: 'bad' }, sentence(condition)), ` ${node}`),
      smallAction('Heal', node, () => actOnNode(condition === 'paused' ? 'resume' : 'restart', node)))));
    redraw(list, lines.length ? lines : h('li', { class: 'soft' }, 'None'));
  }, signal);
  return card('Active faults', list);
}

/**
 * Returns a notice that names the Regions whose clocks are behind, as they are after an advance without a quorum.
 * @param {AbortSignal} signal
 */
function clockNotice(signal) {
  const text = h('span');
  const notice = h('p', { class: 'note clocks' }, text, h('button', { type: 'button', class: 'small acts', onclick: levelClocks }, 'Level the clocks'));
  subscribe(() => {
    const lags = cluster.regions.map((region) => ({ name: region.name, ms: clockLagMs(region, cluster.regions) })).filter(({ ms }) => ms > 0);
    notice.hidden = !lags.length;
    setText(text, lags.map(({ name, ms }) => `The clock of ${name} is ${duration(ms)} behind.`).join(' '));
  }, signal);
  return notice;
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 */
export function clusterView(main, { signal }) {
  const regions = h('div', { class: 'regions' });
  const events = h('ol', null, h('li', { class: 'soft' }, 'No events yet. Kill the leader to watch an election.'));
  const requests = timeline();
  const roles = legend('Legend of the node timelines', [
    ['leader', 'Leader'], ['follower', 'Follower or learner'], ['candidate', 'Candidate, or leader without a quorum'], ['paused', 'Paused'], ['killed', 'Killed or stopped'],
    ['partition', 'Partition'], ['outage', 'Injected outage'],
  ]);
  fill(main,
    h('div', { class: 'title' }, h('h1', { tabIndex: -1 }, 'Cluster'),
      h('button', { type: 'button', class: 'acts', onclick: advanceClocks }, 'Advance the clocks…'),
      h('button', { type: 'button', id: 'heal', class: 'acts', onclick: healAll }, 'Heal all')),
    hatching(), clockNotice(signal), faultList(signal), regions,
    card('Events in the last ten minutes', h('div', { class: 'moments', role: 'log', tabIndex: 0, 'aria-label': 'Cluster events' }, events)));

  /** @type {ReturnType<typeof regionCard>[]} */
  let cards = [];
  let members = '';
  /** The newest event in the list. @type {typeof moments[number] | undefined} */
  let listed;
  let drawnAt = 0;

  subscribe(() => {
    const { now } = cluster;
    if (!now) return;
    const current = JSON.stringify(cluster.regions.map(({ name, nodes }) => [name, nodes.map(({ id }) => id)]));
    if (members !== current) {
      [members, cards, drawnAt] = [current, cluster.regions.map(regionCard), 0];
      redraw(regions, roles, cards.map(({ element }) => element), requests.element);
    }
    const redraws = (seconds.at(-1)?.at_ms ?? 0) > drawnAt || now - drawnAt >= shownMs(now) * REDRAW_SHARE;
    for (const [nth, report] of cluster.regions.entries()) cards[nth].update(report, redraws);
    if (redraws) {
      requests.update(now);
      drawnAt = now;
    }
    if (listed === moments[0]) return;
    const known = listed ? moments.indexOf(listed) : -1;
    if (known < 0) fill(events);
    // Only new events are inserted, so that a screen reader announces only those.
    events.prepend(...moments.slice(0, known < 0 ? undefined : known).map(({ at, text, bad }) => h('li', { class: bad ? 'bad' : '' }, h('time', null, clock(at)), text)));
    listed = moments[0];
  }, signal);
}
