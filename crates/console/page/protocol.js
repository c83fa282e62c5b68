// A multi-Region key's protocol card: the sequence diagram, and the buttons that hold messages, step through them and
// cut links.

import { fill, h, redraw } from './dom.js';
import { cutLink, cutsBetween, endIsolation, endOutage, heal, hold, holds, isolationsOf, outages, restoreLink, step } from './faults.js';
import { isLinkCut } from './partitions.js';
import { sequenceDiagram } from './sequence.js';
import { cluster, regionNames, subscribe, unavailable } from './store.js';
import { card, keepUncovered, legend, queryError } from './widgets.js';

/** @import { History, keyHistory } from './history.js' */
/** @import { Result } from './store.js' */

/** Returns whether the link between two Regions is cut. @param {string} from @param {string} to */
function isCut(from, to) {
  const [one, other] = [from, to].map((region) => cluster.regions.find(({ name }) => name === region));
  return Boolean(one && other && isLinkCut(cluster.faults, one, other));
}

/** @param {string} from @param {string} to */
function whyUndelivered(from, to) {
  const down = [from, to].find((name) => unavailable(name)?.code === 'NoQuorum');
  if (down) return `${down} has no quorum`;
  if (isCut(from, to)) return 'link cut';
  return holds().length ? 'held' : 'in flight';
}

/**
 * @param {ReturnType<typeof keyHistory>} history
 * @param {string} id
 * @param {AbortSignal} signal
 */
export function protocolCard(history, id, signal) {
  const controls = h('div', { class: 'menu acts', role: 'group', 'aria-label': 'Protocol controls' });
  const note = h('div');
  const viewport = h('div', { class: 'sequence', tabIndex: 0, role: 'group', 'aria-label': 'Sequence diagram' });
  const stage = h('div', { class: 'stage' }, controls, note, viewport);
  keepUncovered(stage, signal);
  /** @type {Result<History>} */
  let result = {};
  let drawArrows = () => {};
  let isBusy = false;
  let [followsNewest, laidOutWidth] = [true, 0];
  viewport.addEventListener('scroll', () => {
    // A resize scrolls too.
    if (viewport.clientWidth === laidOutWidth) followsNewest = viewport.scrollHeight - viewport.scrollTop - viewport.clientHeight < 24;
  });

  /** @param {string} key identifies the button while its label changes @param {string} label @param {(() => Promise<void>) | undefined} run */
  const button = (key, label, run) => h('button', {
    type: 'button', 'data-id': key, 'aria-disabled': run ? undefined : 'true',
    onclick: async () => {
      if (isBusy || !run) return;
      isBusy = true;
      await run().finally(() => (isBusy = false));
    },
  }, label);

  /** Scrolls the buttons to the top of the window. The diagram's height leaves room below it for the step's message. */
  function stepInView() {
    controls.scrollIntoView();
    followsNewest = true;
    layOut();
    return step(id);
  }

  function draw() {
    const { entries = [], regions = [], more = false } = result.value ?? {};
    const errors = new Map(regions.flatMap(({ region, error }) => (error ? [[region, error]] : [])));
    const diagram = sequenceDiagram(entries.toReversed(), { order: regionNames(), errors, whyUndelivered, isCut });
    const { lanes } = diagram;
    const held = holds();
    redraw(controls,
      button('hold', held.length ? 'Release' : 'Hold', held.length ? () => heal(held, 'The held messages are released') : hold),
      button('step', 'Step', held.length ? stepInView : undefined),
      lanes.flatMap((one, nth) => lanes.slice(nth + 1).map((other) => {
        const hasCut = cutsBetween(one, other).length > 0;
        return button(`${one} ${other}`, `${hasCut ? 'Restore' : 'Cut'} link ${one} – ${other}`, () => (hasCut ? restoreLink : cutLink)(one, other));
      })),
      lanes.flatMap((region) => [
        outages().includes(region) && button(`outage ${region}`, `End the outage of ${region}`, () => endOutage(region)),
        isolationsOf(region).length > 0 && button(`isolation ${region}`, `End the isolation of ${region}`, () => endIsolation(region)),
      ]));
    fill(note, queryError(result), more && h('p', { class: 'soft' }, 'Older entries are not shown. Choose Load more in the history.'));
    const { scrollTop, scrollLeft } = viewport;
    viewport.hidden = !lanes.length;
    fill(viewport, diagram.element);
    drawArrows = diagram.drawArrows;
    viewport.scrollTo(scrollLeft, scrollTop);
    layOut();
  }

  /** Draws the arrows, and keeps the newest entry in view unless the user has scrolled up. */
  function layOut() {
    drawArrows();
    if (followsNewest) viewport.scrollTop = viewport.scrollHeight;
    laidOutWidth = viewport.clientWidth;
  }

  history.onResult((latest) => {
    result = latest;
    draw();
  });
  let conditions = '';
  subscribe(() => {
    const current = JSON.stringify([cluster.faults, regionNames().filter(unavailable)]);
    if (current !== conditions) draw();
    conditions = current;
  }, signal);
  const observer = new ResizeObserver(layOut);
  observer.observe(viewport);
  signal.addEventListener('abort', () => observer.disconnect());

  return card('Multi-Region protocol', [
    h('p', { class: 'soft' }, 'Each box is a committed entry of a Region’s Raft log. To walk through a replication or a change of the primary, choose Hold, start the change, and then Step through the held messages.'),
    stage,
    legend('Legend of the sequence diagram', [
      ['request', 'Command'], ['entry', 'Applied message'], ['delivered', 'Delivered message'], ['undelivered', 'Undelivered message'], ['barrier', 'Cut link'], ['band', 'No primary'],
    ]),
  ]);
}
