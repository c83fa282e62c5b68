// Draws a multi-Region key's log entries as a sequence diagram: a lane for each Region, a box for each entry in causal
// order, an arrow for each message, and a band for each interval without a primary.
//
// The boxes are an ordered list that carries all information as text. The arrows are drawn over it after layout.

import { fill, h, svg } from './dom.js';
import { clock, duration, sentence } from './format.js';
import { entryId } from './history.js';
import { badge, breakable } from './widgets.js';

/** @import { Entry } from './history.js' */

/** @typedef {{ role?: string, state?: string }} Member */

/** What each event of the protocol means. @type {Record<string, (event: any) => string>} */
const MEANINGS = {
  KeyCreated: () => 'Creates the primary key',
  KeyReplicated: () => 'Creates the replica key',
  ReplicaAdded: ({ region }) => `Adds ${region} to the replicas`,
  // A replica also confirms imported material, of which it has received only the ID.
  ReplicaConfirmed: ({ region }) => `Records the confirmation from ${region}`,
  ReplicaGone: ({ region }) => `Removes ${region} from the replicas`,
  FamilyRecordTaken: () => 'Applies the primary’s record',
  PrimaryMoveRequested: ({ region }) => `Requests that ${region} become the primary`,
  PrimaryMoveReserved: () => 'Agrees to become the primary',
  PrimaryMoveRefused: ({ region }) => `Remains the primary, because ${region} rejected the change`,
  PrimarySteppedDown: () => 'Steps down as the primary',
  PrimarySteppedUp: () => 'Steps up as the primary',
  FamilyRotationChanged: () => 'Updates the rotation',
  MemberYielded: ({ region }) => `Yields to ${region} for reconciliation`,
  FamilyRecovered: () => 'Becomes the primary after reconciliation',
};

/** The key state after events that do not name it. @type {Record<string, string>} */
const STATE_AFTER = { KeyReplicated: 'Creating', KeyEnabled: 'Enabled', KeyDisabled: 'Disabled', KeyDeletionScheduled: 'PendingDeletion', KeyDeleted: 'Deleted' };

/** Why a message that is not pending has no arrow. @type {Record<string, string>} */
const WITHOUT_ARROW = { 'no-effect': ' (superseded, or without effect)', unknown: ' (delivery unknown)' };

const BOOKKEEPING = ['MessageTaken', 'MessagesSent', 'MessagesDelivered', 'FamilyImportsKnown', 'DeletionTimeStored'];

/**
 * Returns a Region's member after an event.
 * @param {Member} member
 * @param {any} event
 * @param {string} region
 * @returns {Member}
 */
function evolve(member, event, region) {
  if (event.event === 'KeyCreated') return { role: 'primary', state: event.origin === 'EXTERNAL' ? 'PendingImport' : 'Enabled' };
  const isPrimary = event.primary === region && event.event !== 'MemberYielded';
  return { role: event.primary ? (isPrimary ? 'primary' : 'replica') : member.role, state: event.state ?? STATE_AFTER[event.event] ?? member.state };
}

/**
 * Replays a history. Returns the entries that belong to the protocol, each Region's member at the end, and the
 * intervals without a primary.
 * @param {Entry[]} entries oldest first
 */
function replay(entries) {
  /** @type {Map<string, Member>} */
  const members = new Map();
  /** @type {{ from: Entry, to?: Entry }[]} */
  const gaps = [];
  const steps = entries.flatMap((entry) => {
    const before = members.get(entry.region) ?? {};
    const after = entry.events.reduce((member, event) => evolve(member, event, entry.region), before);
    members.set(entry.region, after);
    const has = (/** @type {string[]} */ ...names) => entry.events.some(({ event }) => names.includes(event));
    const open = gaps.find(({ to }) => !to);
    if (open && has('PrimarySteppedUp', 'FamilyRecovered')) open.to = entry;
    else if (!open && has('PrimarySteppedDown', 'MemberYielded')) gaps.push({ from: entry });
    const changes = after.role !== before.role || after.state !== before.state;
    const belongs = changes || entry.sent?.length || entry.received?.length || entry.events.some(({ event }) => event in MEANINGS);
    return belongs ? [{ entry, after: changes ? after : undefined }] : [];
  });
  return { steps, members, gaps };
}

/** @param {Member} member */
const memberInWords = ({ role, state }) => [role && state !== 'Deleted' && h('span', { class: `role ${role}` }, `${sentence(role)} `), state && badge(state)];

/**
 * @param {Entry} entry
 * @param {Member | undefined} after the member, if the entry changed its role or state
 * @param {(from: string, to: string) => string} whyUndelivered
 */
const box = (entry, after, whyUndelivered) => h('li', { class: entry.received?.length ? 'entry' : 'entry request', 'data-entry': entryId(entry) },
  h('b', null, entry.received?.length ? `Message from ${[...new Set(entry.received.map(({ from }) => from))].join(' and ')}` : breakable(entry.command)),
  h('small', { title: entry.caller }, `${entry.region} · entry ${entry.index} · ${clock(entry.at_ms, true)}`),
  entry.events.filter(({ event }) => !BOOKKEEPING.includes(event)).map((event) => h('p', null, MEANINGS[event.event]?.(event) ?? sentence(event.event))),
  after && h('p', { class: 'change' }, memberInWords(after)),
  (entry.sent ?? []).map(({ to, what, state }) => h('p', { class: state === 'pending' ? 'message pending' : 'message' },
    `To ${to}: ${what}`, state === 'pending' ? h('b', null, ` (${whyUndelivered(entry.region, to)})`) : WITHOUT_ARROW[state])));

/**
 * Returns the diagram.
 * @param {Entry[]} entries oldest first
 * @param {{ order: string[], errors: Map<string, string>, whyUndelivered: (from: string, to: string) => string,
 *   isCut: (from: string, to: string) => boolean }} context the order of the Regions, why some of their logs cannot be read, and the state of their links
 * @returns {{ element: HTMLElement, lanes: string[], drawArrows: () => void }}
 */
export function sequenceDiagram(entries, { order, errors, whyUndelivered, isCut }) {
  const { steps, members, gaps } = replay(entries);
  const named = new Set(steps.flatMap(({ entry }) => [entry.region, ...(entry.sent ?? []).map(({ to }) => to), ...(entry.received ?? []).map(({ from }) => from)]));
  const lanes = [...new Set([...order.filter((region) => named.has(region)), ...named])];
  /** @type {Map<string, HTMLElement>} */
  const boxes = new Map();
  /** @type {HTMLElement[]} */
  const items = [];
  const append = (/** @type {HTMLElement} */ item, /** @type {string} */ column) => {
    items.push(item);
    Object.assign(item.style, { gridRow: items.length, gridColumn: column });
  };
  for (const { entry, after } of steps) {
    const element = box(entry, after, whyUndelivered);
    boxes.set(entryId(entry), element);
    append(element, String(lanes.indexOf(entry.region) + 1));
    const gap = gaps.find(({ from }) => from === entry);
    if (!gap) continue;
    const unread = lanes.filter((region) => errors.has(region));
    const length = gap.to ? `for ${duration(Math.max(0, gap.to.at_ms - entry.at_ms))}`
      : `since ${clock(entry.at_ms)}${unread.length ? `, unless ${unread.join(' or ')} has stepped up` : ''}`;
    append(h('li', { class: gap.to ? 'interregnum' : 'interregnum ongoing' }, h('span', null, `No primary ${length}`)), '1 / -1');
  }
  const bands = gaps.map(({ from, to }) => {
    const band = h('li', { class: 'band', 'aria-hidden': 'true' });
    const rowOf = (/** @type {Entry} */ entry) => Number(boxes.get(entryId(entry))?.style.gridRow);
    Object.assign(band.style, { gridColumn: '1 / -1', gridRow: `${rowOf(from) + 1} / ${to ? rowOf(to) : items.length + 1}` });
    return band;
  });
  const heads = lanes.map((region) => h('div', { 'data-lane': region }, h('b', null, region), ' ',
    errors.has(region) ? h('span', { class: 'trouble', title: errors.get(region) }, 'log unavailable') : memberInWords(members.get(region) ?? {})));
  const cutLinks = lanes.flatMap((one, nth) => lanes.slice(nth + 1).filter((other) => isCut(one, other)).map((other) => `${one} – ${other}`));
  const cutNote = cutLinks.length > 0 && h('p', { class: 'cut-links' }, cutLinks.map((link) => h('b', { class: 'badge bad' }, `Link cut: ${link}`)));
  const overlay = svg('svg', { class: 'arrows', 'aria-hidden': 'true' });
  const body = h('div', { class: 'lanes' }, overlay, h('ol', null, bands, items));
  const element = h('div', { class: 'diagram' }, h('div', { class: 'heads' }, heads, cutNote), body);
  element.style.setProperty('--lanes', String(lanes.length));

  function drawArrows() {
    const origin = body.getBoundingClientRect();
    const frame = (/** @type {Element} */ of) => {
      const { left, right, top, bottom } = of.getBoundingClientRect();
      return { left: left - origin.left, right: right - origin.left, top: top - origin.top, bottom: bottom - origin.top };
    };
    const columns = heads.map(frame);
    const lifelines = columns.map(({ left, right }) => svg('path', { class: 'lifeline', d: `M${(left + right) / 2} 0V${origin.height}` }));
    // A barrier stands between two lanes if no message can cross there. It begins below the last one that did.
    const lastReceiver = steps.findLast(({ entry }) => entry.received?.length);
    const barrierTop = lastReceiver ? frame(/** @type {HTMLElement} */ (boxes.get(entryId(lastReceiver.entry)))).top + 28 : 0;
    const barriers = columns.slice(1).flatMap(({ left }, nth) => {
      const isBlocked = lanes.slice(0, nth + 1).every((one) => lanes.slice(nth + 1).every((other) => isCut(one, other)));
      return isBlocked ? [svg('path', { class: 'barrier', d: `M${(columns[nth].right + left) / 2} ${barrierTop}V${origin.height}` })] : [];
    });
    const arrows = steps.flatMap(({ entry }) => (entry.sent ?? []).flatMap(({ to, state, received_at: at }, nth) => {
      if (state in WITHOUT_ARROW) return [];
      const source = /** @type {HTMLElement} */ (boxes.get(entryId(entry)));
      const [from, lane] = [lanes.indexOf(entry.region), lanes.indexOf(to)];
      const direction = Math.sign(lane - from);
      const [exit, entrance] = /** @type {['left' | 'right', 'left' | 'right']} */ (direction > 0 ? ['right', 'left'] : ['left', 'right']);
      const line = frame(source.querySelectorAll('.message')[nth]);
      const y = (line.top + line.bottom) / 2;
      const target = boxes.get(entryId({ region: to, index: at }));
      // Each row has one box, so the arrow can cross other lanes horizontally. It descends in the last gutter.
      const start = `M${frame(source)[exit]} ${y}H${columns[lane - direction][exit]}`;
      const x = columns[lane][entrance];
      const middle = (x + columns[lane - direction][exit]) / 2;
      if (at === null && isCut(entry.region, to)) {
        return [svg('path', { class: 'undelivered', d: `${start}H${middle}` }), svg('path', { class: 'blocked', d: `M${middle - 6} ${y - 6}l12 12m0 -12l-12 12` })];
      }
      if (at === null) return [svg('path', { class: 'undelivered', d: `${start}H${x}` }), svg('circle', { class: 'undelivered', cx: x, cy: y, r: 4 })];
      const end = target ? frame(target).top + 16 : y;
      return [
        svg('path', { class: 'delivered', d: `${start}C${middle} ${y} ${middle - direction * 8} ${end} ${x - direction * 7} ${end}` }),
        svg('path', { class: 'head', d: `M${x} ${end}l${-direction * 9} -4.5v9z` }),
      ];
    }));
    fill(overlay, lifelines, barriers, arrows);
  }
  return { element, lanes, drawArrows };
}
