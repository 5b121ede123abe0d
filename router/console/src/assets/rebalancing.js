// @ts-check
/** The rebalancing page: planned moves, moves in progress, and the reasons why moves are blocked. */

import { change, curl, get } from './api.js';
import { swatch } from './cluster.js';
import { every } from './page.js';
import { ring } from './picture.js';
import { copyColumns, moving, vnodesOf } from './ring.js';
import { permissions } from './session.js';
import { rangeMoves } from './splits.js';
import { Pager, act, button, labelled, percentage, cliHint, formValues, size, table } from './ui.js';
import { age } from './units.js';
import { h, patch } from './view.js';

const REFRESH = 1_000;

/** @param {import('./page.js').Page} page */
export async function show(page) {
  const { signal } = page;
  const read = vnodesOf(signal);
  const view = new View(page);
  await every(page, REFRESH, async () => {
    const paths = ['/v1/rebalance', '/v1/rebalance/explain', '/v1/rebalance/history'];
    const [state, held, history] = await Promise.all(paths.map((path) => get(path, signal)));
    view.history = history;
    view.take(state, held, await read(state.epoch));
  });
}

class View {
  /** @param {import('./page.js').Page} page */
  constructor({ root, signal }) {
    this.root = root;
    this.signal = signal;
    this.canChange = permissions.has('rebalance');
    /** @type {any} */
    this.state = null;
    /** @type {any[]} */
    this.held = [];
    /** @type {any[]} */
    this.history = [];
    /** @type {any[]} */
    this.vnodes = [];
    /** The plan under review. @type {any} */
    this.plan = null;
    /** The peak number of vnodes left to move in the current rebalance: the total of a progress bar without bytes. */
    this.most = 0;
    this.pager = new Pager(
      () => this.draw(),
      (group) => `group ${group.group}`,
    );
  }

  /** @param {any} state @param {any[]} held @param {any[]} vnodes */
  take(state, held, vnodes) {
    const left = toMove(state);
    this.most = left === 0 ? 0 : Math.max(this.most, left);
    Object.assign(this, { state, held, vnodes });
    this.draw();
  }

  draw() {
    patch(
      this.root,
      this.progress(),
      this.controls(),
      this.state.moves.length + this.state.planned.length > 0 && moving(this.state),
      rangeMoves(this.state.range_moves),
      replicaMoves('Running replica moves', this.state.replica_moves),
      this.review(),
      this.outcomes(),
      h('section', null, h('h2', null, 'Pending work'), this.explained()),
      h('section', null, h('h2', null, 'Groups'), this.groups()),
    );
  }

  progress() {
    const left = toMove(this.state);
    const isPaused = this.state.paused;
    const done =
      this.state.moves.length > 0 ? 'All keys have moved; the source groups are cleaning up.' : 'No moves in progress.';
    const ranges = this.state.range_moves?.length ?? 0;
    const replicas = this.state.replica_moves?.length ?? 0;
    const counts = { vnodes: left, 'key ranges': ranges, replicas };
    const parts = Object.entries(counts).flatMap(([what, count]) => (count > 0 ? [`${count} ${what}`] : []));
    const words = parts.length === 0 ? done : `${parts.join(' and ')} left to move.`;
    const copies = this.state.progress;
    const [completed, remaining] =
      copies?.remaining_bytes > 0 ? [copies.copied_bytes, copies.remaining_bytes] : [this.most - left, left];
    return h(
      'section',
      { 'aria-label': 'Progress' },
      h('p', { class: 'lead', role: 'status', id: 'progress' }, isPaused && 'Paused. ', words),
      remaining > 0 && h('progress', { 'aria-labelledby': 'progress', max: completed + remaining, value: completed }),
      copies && h('p', null, describeCopies(copies)),
    );
  }

  controls() {
    const { paused } = this.state;
    return h(
      'section',
      { 'aria-label': 'Controls' },
      h(
        'div',
        { class: 'row' },
        button('Create a plan', () => void this.make(), 'main'),
        this.canChange && [
          paused ? button('Resume', () => void this.order('resume')) : button('Pause', () => void this.order('pause')),
          button('Abort', () => void this.order('abort'), 'danger'),
        ],
      ),
      cliHint('caucus rebalance', curl('/v1/rebalance')),
    );
  }

  /** @param {'pause' | 'resume' | 'abort'} verb */
  order(verb) {
    const texts = {
      pause: ['Pause rebalancing?', 'Moves in progress continue. No automatic moves start until you resume.', 'Pause'],
      resume: ['Resume rebalancing?', 'Automatic moves and applied plans continue.', 'Resume'],
      abort: [
        'Abort rebalancing?',
        'Moves that have not transferred ownership are rolled back, the plan and unfinished splits and merges are discarded, and rebalancing is paused until you resume.',
        'Abort',
      ],
    };
    const [title, text, yes] = texts[verb];
    const commands = cliHint(`caucus rebalance ${verb}`, curl(`/v1/rebalance/${verb}`, '-X POST'));
    return act({ title, text: [h('p', null, text), commands], yes, isDanger: verb === 'abort' }, async () => {
      await change('POST', `/v1/rebalance/${verb}`);
      return { pause: 'Rebalancing is paused.', resume: 'Rebalancing has resumed.', abort: 'Rebalancing was aborted.' }[verb];
    });
  }

  make() {
    return act(null, async () => {
      this.plan = await get('/v1/rebalance/plan', this.signal);
      this.draw();
      return summary(this.plan);
    });
  }

  apply() {
    const text = [
      h('p', null, `${summary(this.plan)} All keys remain available.`),
      cliHint('caucus rebalance apply plan.json'),
    ];
    return act({ title: 'Apply this plan?', text, yes: 'Apply' }, async () => {
      await change('POST', '/v1/rebalance/apply', this.plan);
      this.plan = null;
      this.draw();
      return 'The plan is being applied.';
    });
  }

  review() {
    const { plan, vnodes } = this;
    if (!plan) return null;
    const after = vnodes.map((vnode) => ({ ...vnode }));
    const byNumber = new Map(after.map((vnode) => [vnode.vnode, vnode]));
    for (const step of plan.steps) {
      for (const number of step.vnodes) Object.assign(byNumber.get(number) ?? {}, { group: step.to });
    }
    const drop = () => {
      this.plan = null;
      this.draw();
    };
    return h(
      'section',
      { class: 'box', 'aria-label': 'Plan' },
      h('h2', null, 'Plan'),
      plan.waits_for && h('p', null, `The plan is waiting: ${plan.waits_for}.`),
      h('p', null, summary(plan)),
      plan.steps.length > 0 &&
        h(
          'div',
          { class: 'pair' },
          h('figure', null, ring('Before', vnodes), h('figcaption', null, 'Before')),
          h('figure', null, ring('After', after), h('figcaption', null, 'After')),
        ),
      plan.steps.length > 0 &&
        table(
          'Steps',
          [
            { head: 'From', cell: (step) => [swatch(step.from), step.from] },
            { head: 'To', cell: (step) => [swatch(step.to), step.to] },
            { head: 'Vnodes', isNumber: true, cell: (step) => step.vnodes.length },
            { head: 'Share of the ring', isNumber: true, cell: (step) => percentage(step.arc_share) },
            { head: 'Size', isNumber: true, cell: (step) => size(step.bytes ?? 0) },
          ],
          plan.steps.slice(0, 100),
          (step) => `${step.from}-${step.to}-${step.vnodes[0]}`,
        ),
      replicaMoves('Replica moves', plan.replicas),
      h(
        'div',
        { class: 'row' },
        this.canChange &&
          changesOf(plan).length > 0 &&
          h('button', { type: 'button', class: 'main', onclick: () => void this.apply() }, 'Apply'),
        h('button', { type: 'button', onclick: drop }, 'Discard'),
      ),
      cliHint('caucus rebalance plan', curl('/v1/rebalance/plan')),
    );
  }

  outcomes() {
    const plans = table(
      'Running and recent plans',
      [
        { head: 'Plan', cell: (plan) => plan.plan },
        { head: 'Origin', cell: (plan) => plan.origin.replace('_', ' ') },
        { head: 'State', cell: (plan) => plan.state },
        { head: 'Changes done', isNumber: true, cell: (plan) => `${plan.changes - plan.changes_left} of ${plan.changes}` },
      ],
      this.history.filter((plan, index) => index < 10 || plan.state === 'running'),
      (plan) => plan.plan,
      'No plans are recorded.',
    );
    return h(
      'section',
      null,
      h('h2', null, 'History'),
      plans,
      cliHint('caucus rebalance history', curl('/v1/rebalance/history')),
    );
  }

  explained() {
    const what = table(
      'Differences from the target state',
      [
        { head: 'Issue', cell: (held) => held.what },
        { head: 'Reason', cell: (held) => held.why },
        { head: 'Remedy', cell: (held) => (held.remedy ? h('code', null, held.remedy) : 'no action needed') },
      ],
      this.held.slice(0, 100),
      (held) => held.what + held.why,
      'The cluster is in its target state.',
    );
    return [what, cliHint('caucus rebalance explain', curl('/v1/rebalance/explain'))];
  }

  groups() {
    const emptying = new Set(this.state.emptying);
    const [rows, controls] = this.pager.of(this.state.groups, 'a group');
    const add = (/** @type {SubmitEvent} */ event) => void this.add(Number(formValues(event).count));
    return [
      this.canChange &&
        h(
          'form',
          { class: 'row', onsubmit: add },
          labelled('New groups', h('input', { name: 'count', type: 'number', min: 1, max: 100, value: 1, required: true })),
          h('button', null, 'Add'),
        ),
      table(
        'Ring share by group',
        [
          { head: 'Group', cell: (group) => [swatch(group.group), group.group] },
          { head: 'Vnodes', isNumber: true, cell: (group) => group.vnodes },
          { head: 'Share', isNumber: true, cell: (group) => percentage(group.arc_share) },
          this.canChange && { head: 'Actions', cell: (group) => this.removal(group.group, emptying.has(group.group)) },
        ],
        rows,
        (group) => group.group,
      ),
      controls,
      this.canChange && cliHint('caucus group add --count 2', 'caucus group remove 4'),
    ];
  }

  /** @param {number} count */
  add(count) {
    const text = [
      h('p', null, 'Rebalancing automatically moves a share of the keys to each new group.'),
      cliHint(`caucus group add --count ${count}`, curl('/v1/groups', `-d '{"count": ${count}}'`)),
    ];
    return act({ title: count === 1 ? 'Add a group?' : `Add ${count} groups?`, text, yes: 'Add' }, async () => {
      await change('POST', '/v1/groups', { count });
      return count === 1 ? 'A group was added.' : `${count} groups were added.`;
    });
  }

  /** @param {number} group @param {boolean} isLeaving */
  removal(group, isLeaving) {
    const path = `/v1/groups/${group}${isLeaving ? '?undo' : ''}`;
    const question = {
      title: isLeaving ? `Keep group ${group}?` : `Remove group ${group}?`,
      text: [
        h(
          'p',
          null,
          isLeaving
            ? 'The removal is cancelled and the group regains its share.'
            : 'Its keys move to the other groups, and the group is then removed permanently.',
        ),
        cliHint(`caucus group remove ${group}${isLeaving ? ' --undo' : ''}`, curl(path, '-X DELETE')),
      ],
      yes: isLeaving ? 'Keep' : 'Remove',
      isDanger: !isLeaving,
    };
    const onclick = () =>
      void act(question, async () => {
        await change('DELETE', path);
        return isLeaving ? `The removal of group ${group} was cancelled.` : `Group ${group} is draining.`;
      });
    return [
      isLeaving && 'draining ',
      h('button', { type: 'button', class: 'small', 'aria-label': question.title.slice(0, -1), onclick }, question.yes),
    ];
  }
}

/** @param {string} caption @param {any[]} moves */
function replicaMoves(caption, moves = []) {
  if (moves.length === 0) return null;
  return table(
    caption,
    [
      { head: 'Group', cell: (moved) => moved.group },
      { head: 'From node', cell: (moved) => `${moved.from || 'none'}${moved.drain ? ' (draining)' : ''}` },
      { head: 'To node', cell: (moved) => moved.to || 'none' },
      'bytes' in moves[0] && { head: 'Size', isNumber: true, cell: (moved) => size(moved.bytes) },
      ...copyColumns(moves),
    ],
    moves.slice(0, 100),
    (moved) => `${moved.group}-${moved.from}-${moved.to}`,
  );
}

/** @param {{ copied_bytes: number, remaining_bytes: number, bytes_per_s: number, remaining_seconds: number | null }} copies */
function describeCopies({ copied_bytes: copied, remaining_bytes: left, bytes_per_s: rate, remaining_seconds: seconds }) {
  const time = seconds === null ? 'time left unknown' : `about ${age(1_000 * seconds)} at ${size(rate)}/s`;
  return `${size(copied)} copied, ${size(left)} left, ${time}.`;
}

/** Returns a phrase for each kind of change in a plan. @param {any} plan */
function changesOf({ steps, replicas, range_moves: ranges = [], new_groups: added = [], removed_groups: removed = [] }) {
  return [
    steps.length > 0 && `moves ${vnodesIn(steps)} vnodes`,
    replicas.length > 0 && `moves ${replicas.length} replicas`,
    ranges.length > 0 && `moves ${ranges.length} key ranges`,
    ...added.map((/** @type {any} */ group) => `adds group ${group.group}`),
    ...removed.map((/** @type {number} */ group) => `removes group ${group}`),
  ].filter(Boolean);
}

/** @param {any} plan */
function summary(plan) {
  const changes = changesOf(plan);
  if (changes.length === 0) return 'No moves are needed.';
  const cost = 'bytes' in plan ? ` It copies ${size(plan.bytes)} in about ${plan.estimated_seconds} s.` : '';
  return `The plan ${changes.join(', ')}.${cost}`;
}

/** @param {any[]} steps */
function vnodesIn(steps) {
  return steps.reduce((sum, step) => sum + step.vnodes.length, 0);
}

/** Returns the number of vnodes that their target group does not own yet. @param {any} state */
function toMove({ moves, planned }) {
  const copying = moves.filter((/** @type {any} */ move) => move.state === 'copying');
  return [...copying, ...planned].reduce((sum, move) => sum + move.vnodes, 0);
}
