// The calls of the last minutes, second by second, beside what happened to the nodes: how many, how long, how many refused.

import { count, h, length, many, say } from './dom.js';
import { shownMs } from './moments.js';

/**
 * The calls that were answered in one second, as `GET minutes` tells of them.
 * @typedef {{ at_ms: number, done: number, refused: number, failed: number, half_ms: number | null, most_ms: number | null }} Second
 */

const WIDTH = 1000;
const HEIGHT = 22;

/** A number that does not jump while it is read. @param {number} ms */
const quick = (ms) => (ms < 10 ? `${ms.toFixed(1)} ms` : length(ms));

/**
 * The rows: what each draws of a second, in one or two colours from the top, and what it says of the last one.
 * @type {{ name: string, unit: string, bars: [string, (second: Second) => number][], says: (second: Second | undefined) => string }[]}
 */
const ROWS = [
  { name: 'Requests', unit: 'per second', bars: [['calls', ({ done, refused, failed }) => done + refused + failed]], says: (last) => `${count(last ? last.done + last.refused + last.failed : 0)} per second` },
  {
    name: 'Latency', unit: '', bars: [['slowest', ({ most_ms: most }) => most ?? 0], ['middle', ({ half_ms: half }) => half ?? 0]],
    says: (last) => (last?.half_ms ? `p50 ${quick(last.half_ms)} · p99 ${quick(last.most_ms ?? 0)}` : '–'),
  },
  {
    name: 'Rejected', unit: 'per second', bars: [['refused', ({ refused, failed }) => refused + failed], ['failed', ({ failed }) => failed]],
    says: (last) => (last?.failed ? `${many(last.refused, 'call')}, ${count(last.failed)} failed` : many(last?.refused ?? 0, 'call')),
  },
];

const svg = (/** @type {string} */ name) => document.createElementNS('http://www.w3.org/2000/svg', name);

/** The rows, and how they follow what is known. */
export function timeline() {
  const rows = ROWS.map((row) => {
    const now = h('span', { class: 'number' });
    const most = h('span', { class: 'soft' });
    const strip = svg('svg');
    strip.setAttribute('class', 'lane graph');
    strip.setAttribute('viewBox', `0 0 ${WIDTH} ${HEIGHT}`);
    strip.setAttribute('preserveAspectRatio', 'none');
    strip.setAttribute('aria-hidden', 'true');
    const bars = row.bars.map(([name]) => {
      const path = svg('path');
      path.setAttribute('class', name);
      strip.append(path);
      return path;
    });
    const line = h('li', { class: 'node calls' }, h('div', { class: 'who' }, h('b', null, row.name)), h('div', { class: 'log' }, now), h('div', { class: 'deeds most' }, most));
    line.insertBefore(strip, line.lastChild);
    return { ...row, line, now, most, paths: bars };
  });
  return {
    part: h('section', { class: 'card', 'aria-label': 'Calls' }, h('header', null, h('h2', null, 'Calls')), h('ul', { class: 'nodes' }, rows.map(({ line }) => line))),
    /**
     * @param {Second[]} seconds the oldest first
     * @param {number} now
     */
    follow(seconds, now) {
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
        say(words, says(last));
        say(most, top ? `up to ${unit ? `${count(Math.round(top))} ${unit}` : quick(top)}` : '');
      }
    },
  };
}
