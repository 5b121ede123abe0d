// @ts-check
/** The ring page: ownership by group, moves, split directories, and key lookup. */

import { command, curl, get } from './api.js';
import { swatch } from './cluster.js';
import { field, percent, shown, utf8 } from './bytes.js';
import { every } from './page.js';
import { ring } from './picture.js';
import { keyOf, splitDirectories } from './splits.js';
import { Pager, act, labelled, percentage, cliHint, formValues, size, table } from './ui.js';
import { h, patch } from './view.js';

const REFRESH = 1_000;

/** Returns a loader of the vnodes that refetches them only when the epoch changes. @param {AbortSignal} signal */
export function vnodesOf(signal) {
  let known = -1;
  /** @type {any[]} */
  let vnodes = [];
  return async (/** @type {number} */ epoch) => {
    if (epoch !== known) {
      vnodes = await get('/v1/vnodes', signal);
      known = epoch;
    }
    return vnodes;
  };
}

/** @param {import('./page.js').Page} page */
export async function show(page) {
  const { root, signal } = page;
  const read = vnodesOf(signal);
  /** @type {any} */
  let state;
  /** @type {any[]} */
  let vnodes = [];
  /** @type {any} */
  let home = null;
  /** @type {any} */
  let splits;
  const pager = new Pager(
    () => draw(),
    (group) => `group ${group.group}`,
  );
  const rangePager = new Pager(
    () => draw(),
    (range) => `${shown(field(range, 'start'))} group ${range.group}`,
  );

  const find = (/** @type {SubmitEvent} */ event) => {
    const { key } = formValues(event);
    void act(null, async () => {
      home = await get(`/v1/ring?key=${percent(utf8(key))}`, signal);
      draw();
    });
  };

  const draw = () => {
    const [rows, controls] = pager.of(state.groups, 'a group');
    patch(
      root,
      h(
        'p',
        { class: 'quiet' },
        'The outer band shows each group’s share, the inner band the vnodes in numerical order. Lines show moves.',
      ),
      h(
        'div',
        { class: 'beside' },
        ring('The ring', vnodes, [...state.moves, ...state.planned]),
        h(
          'div',
          null,
          moving(state),
          table(
            'Ring share by group',
            [
              { head: 'Group', cell: (group) => [swatch(group.group), group.group] },
              { head: 'Vnodes', isNumber: true, cell: (group) => group.vnodes },
              { head: 'Share', isNumber: true, cell: (group) => percentage(group.arc_share) },
            ],
            rows,
            (group) => group.group,
          ),
          controls,
        ),
      ),
      h(
        'section',
        null,
        h('h2', null, 'Locate a key'),
        h(
          'form',
          { class: 'row', onsubmit: find },
          labelled('Key', h('input', { name: 'key', required: true, autocomplete: 'off', spellcheck: 'false' })),
          h('button', null, 'Find'),
        ),
        home && place(home),
      ),
      cliHint('caucus ring show', curl('/v1/ring')),
      splitDirectories(splits, rangePager),
    );
  };

  await every(page, REFRESH, async () => {
    const now = await get('/v1/rebalance', signal);
    const isNew = now.epoch !== state?.epoch;
    if (isNew) splits = await get('/v1/splits', signal);
    const hasProgress = now.progress ?? state?.progress;
    state = now;
    vnodes = await read(now.epoch);
    if (isNew || hasProgress) draw();
  });
}

/** @param {any} state */
export function moving({ moves, planned, paused }) {
  if (moves.length + planned.length === 0)
    return h('p', { role: 'status' }, paused ? 'Paused. No moves in progress.' : 'No moves in progress.');
  const rows = [...moves, ...planned.map((/** @type {any} */ step) => ({ ...step, state: paused ? 'paused' : 'pending' }))];
  return table(
    'Vnode moves',
    [
      { head: 'From', cell: (move) => [swatch(move.from), move.from] },
      { head: 'To', cell: (move) => [swatch(move.to), move.to] },
      { head: 'Vnodes', isNumber: true, cell: (move) => move.vnodes || ['keys of ', keyOf(move, 'prefix')] },
      { head: 'State', cell: (move) => move.state },
      ...copyColumns(rows),
    ],
    rows.slice(0, 50),
    (move) => `${move.change ?? 'p'}-${move.from}-${move.to}`,
  );
}

/** Returns the columns with the progress of each copy, unless no row has any. @param {any[]} rows */
export function copyColumns(rows) {
  if (!rows.some((row) => 'copied_bytes' in row)) return [];
  return [
    { head: 'Copied', isNumber: true, cell: (/** @type {any} */ row) => size(row.copied_bytes) },
    { head: 'Left', isNumber: true, cell: (/** @type {any} */ row) => size(row.remaining_bytes) },
  ];
}

/** @param {any} home */
function place(home) {
  const nodes = (home.replicas ?? []).map((/** @type {any} */ replica) => replica.node).join(', ');
  const leader = home.leader ? `, led by node ${home.leader.node}` : '';
  return h(
    'div',
    { class: 'box' },
    h(
      'p',
      null,
      h('code', null, home.key),
      ` is in vnode ${home.vnode} of `,
      h('strong', null, `group ${home.group}`),
      ` on nodes ${nodes}${leader}.`,
      home.split_mode && [' Its range starts at ', keyOf(home, 'range_start'), ` (${home.split_mode}).`],
    ),
    cliHint(command`caucus ring show --key ${home.key ?? ''}`),
  );
}
