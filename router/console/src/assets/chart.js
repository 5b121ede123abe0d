// @ts-check
/** Time series charts. */

import { h } from './view.js';

const [WIDTH, HEIGHT] = [420, 170];
const [LEFT, RIGHT, TOP, BOTTOM] = [52, 8, 12, 24];

/** @typedef {{name: string, kind: string, values: number[]}} Line */

/** Rounds a value up to a round number for the axis. @param {number} value */
function round(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 4, 6, 8, 10].find((step) => step * power >= value) ?? 10);
}

/**
 * @param {string} title
 * @param {number[]} times
 * @param {Line[]} lines
 * @param {(value: number) => string} word formats a value
 * @param {number} span the width of the time axis in milliseconds
 */
export function chart(title, times, lines, word, span) {
  const most = Math.max(0, ...lines.flatMap((line) => line.values.filter(Number.isFinite)));
  const top = most > 0 ? round(most) : 1;
  const now = times.at(-1) ?? 0;
  const x = (/** @type {number} */ time) => WIDTH - RIGHT - ((now - time) / span) * (WIDTH - LEFT - RIGHT);
  const y = (/** @type {number} */ value) => HEIGHT - BOTTOM - (value / top) * (HEIGHT - TOP - BOTTOM);
  const rule = (/** @type {number} */ part) => [
    h('line', { class: 'rule', x1: LEFT, x2: WIDTH - RIGHT, y1: y(part * top), y2: y(part * top) }),
    h('text', { x: LEFT - 6, y: y(part * top), 'text-anchor': 'end', 'dominant-baseline': 'central' }, word(part * top)),
  ];
  const path = (/** @type {Line} */ { values }) => {
    let pen = 'M';
    return values
      .map((/** @type {number} */ value, /** @type {number} */ at) => {
        if (!Number.isFinite(value)) {
          pen = 'M';
          return '';
        }
        const step = `${pen}${x(times[at]).toFixed(1)} ${y(value).toFixed(1)}`;
        pen = 'L';
        return step;
      })
      .join('');
  };
  const newest = (/** @type {Line} */ line) => {
    const value = line.values.at(-1);
    return value === undefined || !Number.isFinite(value) ? '–' : word(value);
  };
  return h(
    'figure',
    { class: 'chart' },
    h(
      'figcaption',
      null,
      h('strong', null, title),
      lines.map((line) => h('span', { class: `key ${line.kind}` }, `${line.name} `, h('b', null, newest(line)))),
    ),
    h(
      'svg',
      {
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
        role: 'img',
        'aria-label': `${title}: ${lines.map((line) => `${line.name} ${newest(line)}`).join(', ')}`,
      },
      [0, 0.5, 1].map(rule),
      h('text', { x: LEFT, y: HEIGHT - 6 }, `${Math.round(span / 60_000)} min ago`),
      h('text', { x: WIDTH - RIGHT, y: HEIGHT - 6, 'text-anchor': 'end' }, 'now'),
      lines.map((line) => h('path', { class: `line ${line.kind}`, d: path(line) })),
    ),
  );
}
