// @ts-check
/** The ring: who has which part of it, what moves, and where a key lives. */

import { curl, get, quoted } from './api.js';
import { swatch } from './cluster.js';
import { percent, utf8 } from './bytes.js';
import { every } from './page.js';
import { ring } from './picture.js';
import { Pager, act, labelled, percentage, same, sent, table } from './ui.js';
import { h, patch } from './view.js';

const REFRESH = 1_000;

/** The vnodes, read again only when the map has changed. @param {AbortSignal} signal */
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
  const pager = new Pager(
    () => draw(),
    (group) => `group ${group.group}`,
  );

  const find = (/** @type {SubmitEvent} */ event) => {
    const { key } = sent(event);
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
        'Outside the share of each group, inside its vnodes in the order of their numbers. Lines are vnodes on their way.',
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
            'Shares of the groups',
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
        h('h2', null, 'Where does a key live?'),
        h(
          'form',
          { class: 'row', onsubmit: find },
          labelled('Key', h('input', { name: 'key', required: true, autocomplete: 'off', spellcheck: 'false' })),
          h('button', null, 'Find'),
        ),
        home && place(home),
      ),
      same('caucus ring show', curl('/v1/ring')),
    );
  };

  await every(page, REFRESH, async () => {
    const now = await get('/v1/rebalance', signal);
    const isNew = now.epoch !== state?.epoch;
    state = now;
    vnodes = await read(now.epoch);
    if (isNew) draw();
  });
}

/** @param {any} state */
export function moving({ moves, planned, paused }) {
  if (moves.length + planned.length === 0)
    return h('p', { role: 'status' }, paused ? 'Paused. Nothing moves.' : 'Nothing moves.');
  const rows = [...moves, ...planned.map((/** @type {any} */ step) => ({ ...step, state: paused ? 'paused' : 'waits' }))];
  return table(
    'Vnodes on their way',
    [
      { head: 'From', cell: (move) => [swatch(move.from), move.from] },
      { head: 'To', cell: (move) => [swatch(move.to), move.to] },
      { head: 'Vnodes', isNumber: true, cell: (move) => move.vnodes },
      { head: 'State', cell: (move) => move.state },
    ],
    rows.slice(0, 50),
    (move) => `${move.change ?? 'p'}-${move.from}-${move.to}`,
  );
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
      ` on the nodes ${nodes}${leader}.`,
    ),
    same(`caucus ring show --key ${quoted(home.key ?? '')}`),
  );
}
