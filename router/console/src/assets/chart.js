// @ts-check
/** Time series charts. */

import { h } from './view.js';

const [WIDTH, HEIGHT] = [360, 180];
const [LEFT, RIGHT, TOP, BOTTOM] = [56, 8, 12, 24];

/** @typedef {{name: string, kind: string, current: number | null, values: (number | null)[]}} Line */
/** @typedef {{times: number[], end: number, span: number, step: number}} Axis the time axis, in milliseconds */
/** @typedef {(value: number | null) => string} Format */

/** Rounds a value up to a round number for the axis. @param {number} value */
function round(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 4, 6, 8, 10].find((step) => step * power >= value) ?? 10);
}

/** @param {Axis} axis @param {number} time */
const x = ({ end, span }, time) => WIDTH - RIGHT - Math.min(Math.max((end - time) / span, 0), 1) * (WIDTH - LEFT - RIGHT);
/** @param {number} part */
const y = (part) => HEIGHT - BOTTOM - part * (HEIGHT - TOP - BOTTOM);

/**
 * Returns the SVG path of a series. A step without a value is a gap, and an isolated value is a dot.
 * @param {Axis} axis
 * @param {(number | null)[]} values
 * @param {number} top the value at the top of the chart
 */
export function linePath(axis, values, top) {
  const { times, step } = axis;
  const segments = values.map((value, at) => {
    if (value === null) return '';
    const point = `${x(axis, times[at]).toFixed(1)} ${y(value / top).toFixed(1)}`;
    const continues = at > 0 && values[at - 1] !== null && times[at] - times[at - 1] < 1.5 * step;
    return continues ? `L${point}` : `M${point}h0`;
  });
  return segments.join('');
}

/** @param {Axis} axis @param {number} top @param {Format} format */
function grid(axis, top, format) {
  return [0, 0.5, 1].map((part, at) => {
    const time = axis.end - (1 - part) * axis.span;
    const clock = new Date(time).toLocaleTimeString([], { timeStyle: 'short' });
    return [
      h('line', { class: 'rule', x1: LEFT, x2: WIDTH - RIGHT, y1: y(part), y2: y(part) }),
      h('text', { x: LEFT - 6, y: y(part), 'text-anchor': 'end', 'dominant-baseline': 'central' }, format(part * top)),
      h('text', { x: x(axis, time), y: HEIGHT - 6, 'text-anchor': ['start', 'middle', 'end'][at] }, clock),
    ];
  });
}

/** Renders an area for each step, with its values as a tooltip. @param {Axis} axis @param {Line[]} lines @param {Format} format */
function tooltips(axis, lines, format) {
  return axis.times.map((time, at) => {
    const [left, right] = [x(axis, time - axis.step / 2), x(axis, time + axis.step / 2)];
    const text = [new Date(time).toLocaleTimeString(), ...lines.map((line) => `${line.name}: ${format(line.values[at])}`)];
    return h('rect', { x: left, y: TOP, width: right - left, height: y(0) - TOP }, h('title', null, text.join('\n')));
  });
}

/** @param {string} title @param {Axis} axis @param {Line[]} lines @param {Format} format */
export function chart(title, axis, lines, format) {
  const most = Math.max(0, ...lines.flatMap((line) => line.values.map(Number)));
  const top = most > 0 ? round(most) : 1;
  const legend = lines.map((line) => h('span', { class: line.kind }, `${line.name} `, h('b', null, format(line.current))));
  return h(
    'figure',
    { class: 'chart' },
    h('figcaption', null, h('strong', null, title), legend),
    h(
      'svg',
      { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: 'img', 'aria-label': `${title}: peak ${format(most)}` },
      grid(axis, top, format),
      lines.map((line) => h('path', { class: `line ${line.kind}`, d: linePath(axis, line.values, top) })),
      tooltips(axis, lines, format),
    ),
  );
}
