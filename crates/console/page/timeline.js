// The requests of the last minutes, second by second: their number, their latency, and how many were rejected or failed.

import { h, setText, svg } from './dom.js';
import { count, duration, many } from './format.js';
import { seconds, shownMs } from './moments.js';
import { legend } from './widgets.js';

/** @import { Second } from './moments.js' */

const WIDTH = 1000;
const HEIGHT = 22;

/** A number that does not jump while it is read. @param {number} ms */
const quick = (ms) => (ms < 10 ? `${ms.toFixed(1)} ms` : duration(ms));

/**
 * The rows: what each draws of a second, in one or two colours from the top, and what it says of the last one.
 * @type {{ name: string, unit: string, bars: [string, (second: Second) => number][], says: (second: Second | undefined) => string }[]}
 */
const ROWS = [
  { name: 'Requests', unit: 'per second', bars: [['requests', ({ done, refused, failed }) => done + refused + failed]], says: (last) => `${count(last ? last.done + last.refused + last.failed : 0)} per second` },
  {
    name: 'Latency', unit: '', bars: [['p99', ({ most_ms: most }) => most ?? 0], ['p50', ({ half_ms: half }) => half ?? 0]],
    says: (last) => (last?.half_ms ? `p50 ${quick(last.half_ms)} · p99 ${quick(last.most_ms ?? 0)}` : '–'),
  },
  {
    name: 'Rejected', unit: 'per second', bars: [['rejected', ({ refused, failed }) => refused + failed], ['failed', ({ failed }) => failed]],
    says: (last) => (last?.failed ? `${many(last.refused, 'call')}, ${count(last.failed)} failed` : many(last?.refused ?? 0, 'call')),
  },
];

/** Returns the chart, and a function that updates it. */
export function timeline() {
  const rows = ROWS.map((row) => {
    const now = h('span', { class: 'number' });
    const most = h('span', { class: 'soft' });
    const strip = svg('svg', { class: 'lane graph', viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' });
    const bars = row.bars.map(([name]) => svg('path', { class: name }));
    strip.append(...bars);
    const line = h('li', { class: 'node calls' }, h('div', { class: 'who' }, h('b', null, row.name)), h('div', { class: 'log' }, now), h('div', { class: 'deeds most' }, most));
    line.insertBefore(strip, line.lastChild);
    return { ...row, line, now, most, paths: bars };
  });
  return {
    element: h('section', { class: 'card', 'aria-label': 'Calls' }, h('header', null, h('h2', null, 'Calls')), h('ul', { class: 'nodes' }, rows.map(({ line }) => line)),
      legend('Legend of the request timelines', [['requests', 'Requests, and p50 latency'], ['p99', 'p99 latency'], ['rejected', 'Rejected (client error)'], ['failed', 'Failed (server error)']])),
    /** @param {number} now */
    update(now) {
      const shown = shownMs(now);
      const width = Math.max(1, (WIDTH * 1000) / shown);
      const seen = seconds.filter(({ at_ms: at }) => at > now - shown);
      const newest = seen.at(-1);
      const last = newest && newest.at_ms > now - 2500 ? newest : undefined;
      for (const { bars, paths, now: words, most, says, unit } of rows) {
        const top = Math.max(0, ...seen.map(bars[0][1]));
        for (const [nth, [, value]] of bars.entries()) {
          const drawn = seen.map((second) => {
            const high = top ? (value(second) / top) * (HEIGHT - 2) : 0;
            const x = WIDTH - ((now - second.at_ms + 1000) / shown) * WIDTH;
            return high ? `M${x.toFixed(1)} ${HEIGHT}v-${high.toFixed(1)}h${width.toFixed(1)}V${HEIGHT}z` : '';
          });
          paths[nth].setAttribute('d', drawn.join(''));
        }
        setText(words, says(last));
        setText(most, top ? `up to ${unit ? `${count(Math.round(top))} ${unit}` : quick(top)}` : '');
      }
    },
  };
}
