// @ts-check
/** The tables of split directories and of their range moves. */

import { curl } from './api.js';
import { field, shown } from './bytes.js';
import { swatch } from './cluster.js';
import { hiddenName } from './reports.js';
import { cliHint, table } from './ui.js';
import { h } from './view.js';

const MOVES_SHOWN = 50;

/** Renders a field that holds a key. @param {any} object @param {string} name */
export function keyOf(object, name) {
  return hiddenName(object, name) ?? h('code', null, shown(field(object, name)));
}

/**
 * Lists the ranges of all split and pinned directories.
 * @param {any} splits the response of `GET /v1/splits`
 * @param {import('./ui.js').Pager} pager
 */
export function splitDirectories({ auto, directories }, pager) {
  const ranges = directories.flatMap((/** @type {any} */ directory) =>
    directory.ranges.map((/** @type {any} */ range) => ({ ...directory, ...range })),
  );
  const [rows, controls] = pager.of(ranges, 'a range');
  return h(
    'section',
    null,
    h('h2', null, 'Split directories'),
    h('p', null, `Automatic splits are ${auto ? 'enabled' : 'disabled'}.`),
    table(
      'Key ranges by directory',
      [
        { head: 'Directory', cell: (range) => keyOf(range, 'prefix') },
        { head: 'First key', cell: (range) => keyOf(range, 'start') },
        { head: 'Group', cell: (range) => [swatch(range.group), range.group] },
        { head: 'Mode', cell: (range) => (range.changing ? `${range.mode}, changing` : range.mode) },
      ],
      rows,
      (range) => `${range.vnode}-${range.start ?? range.start64 ?? rows.indexOf(range)}`,
      'No directory is split or pinned.',
    ),
    controls,
    cliHint('caucus split', curl('/v1/splits')),
  );
}

/** Lists the key ranges that have not reached their target group. @param {any[] | undefined} moves */
export function rangeMoves(moves) {
  if (!moves) return null;
  return table(
    'Key ranges left to move',
    [
      { head: 'From', cell: (move) => [swatch(move.from), move.from] },
      { head: 'To', cell: (move) => [swatch(move.to), move.to] },
      { head: 'First key', cell: (move) => keyOf(move, 'start') },
      { head: 'End', cell: (move) => keyOf(move, 'end') },
    ],
    moves.slice(0, MOVES_SHOWN),
    (move) => `${move.prefix ?? move.prefix64}-${move.start ?? move.start64 ?? moves.indexOf(move)}`,
  );
}
