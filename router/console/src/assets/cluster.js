// @ts-check
/** The cluster page: health, nodes, groups and history holds. */

import { curl, get } from './api.js';
import { colour } from './colours.js';
import { followBanner, followSection } from './follow.js';
import { holdsSection } from './holds.js';
import { every, polled, to } from './page.js';
import { getReport, nodeLink } from './reports.js';
import { permissions } from './session.js';
import { USAGE } from './traffic.js';
import { Pager, badge, percentage, cliHint, facts, size, table, withCode } from './ui.js';
import { h, patch } from './view.js';

const REFRESH = 1_000;
/** The interval of the requests that reach every node, or a follower's source. */
const REFRESH_SLOW = 5_000;
/** The style and explanation of each health status. @type {Record<string, ['good' | 'warn' | 'bad', string]>} */
const STATES = {
  healthy: ['good', 'No problems detected.'],
  degraded: ['warn', 'The cluster needs attention.'],
  unavailable: ['bad', 'Some requests fail.'],
};
/** @type {['warn', string]} */
const ATTENTION = ['warn', 'The nodes and groups work, but a problem needs attention.'];

/** @param {import('./page.js').Page} page */
export async function show({ root, signal, ...page }) {
  /** @type {any} */
  let cluster;
  const pager = new Pager(
    () => draw(),
    (group) => `group ${group.group} node ${group.leader} ${group.state}`,
  );
  const followStatus = polled('/v1/follow', REFRESH_SLOW, signal, () => Boolean(cluster?.follow));
  const traffic = polled('/v1/traffic', REFRESH_SLOW, signal);
  const holds = polled('/v1/holds', REFRESH_SLOW, signal);
  const draw = () =>
    patch(
      root,
      cluster.follow && followBanner(cluster.follow),
      health(cluster),
      cluster.follow && followSection(cluster.follow, followStatus()),
      h('section', null, h('h2', null, 'Nodes'), nodes(cluster, traffic()?.nodes ?? [])),
      h('section', null, h('h2', null, 'Groups'), groups(cluster, pager)),
      cliHint('caucus cluster', curl('/v1/cluster')),
      holds() && holdsSection(holds()),
    );
  await every({ root, signal, ...page }, REFRESH, async () => {
    const [all, placement] = await Promise.all([getReport('/v1/cluster', signal), get('/v1/groups/0', signal)]);
    cluster = { ...all, placement };
    draw();
  });
}

/** @param {any} cluster */
function health({ status, tolerates, ...cluster }) {
  const problems = [...cluster.problems, ...(cluster.warnings ?? [])];
  // The status covers only nodes and groups. Warnings and the problem of a follower do not change it.
  const needsAttention = status === 'healthy' && (problems.length > 0 || cluster.follow?.problem);
  const [kind, meaning] = needsAttention ? ATTENTION : (STATES[status] ?? ['warn', '']);
  const problem = (/** @type {any} */ found) =>
    h(
      'li',
      { class: `box ${STATES[found.status]?.[0] ?? 'warn'}` },
      h('strong', null, found.problem),
      h('div', null, 'Remedy: ', withCode(found.advice)),
    );
  return h(
    'section',
    { 'aria-label': 'Health' },
    h('p', { class: 'lead', role: 'status' }, badge(status, kind), ' ', meaning),
    problems.length > 0 && h('ul', { class: 'plain' }, problems.map(problem)),
    facts({
      nodes: cluster.nodes.length,
      groups: cluster.groups.length,
      vnodes: cluster.vnodes,
      epoch: cluster.epoch,
      'format level': cluster.level,
      ...(tolerates && { 'node failures tolerated': tolerates.nodes }),
      ...(Number.isInteger(tolerates?.zones) && { 'zone failures tolerated': tolerates.zones }),
    }),
  );
}

/** Whether a node has stopped sending heartbeats. @param {any} node */
export function isLost({ state }) {
  return state === 'silent' || state === 'suspect';
}

/** @param {any} node */
export function nodeState(node) {
  return badge(node.state, node.state === 'up' ? 'good' : isLost(node) ? 'bad' : 'warn');
}

/** @param {any} cluster @param {any[]} usage the nodes of `GET /v1/traffic` */
function nodes({ nodes }, usage) {
  return table(
    'Nodes',
    [
      {
        head: 'Node',
        cell: (node) => [nodeLink(node.node), node.client_address === location.host && h('small', null, ' this node')],
      },
      { head: 'State', cell: nodeState },
      { head: 'Client address', cell: (node) => consoleOf(node.client_address) },
      { head: 'Zone', cell: (node) => node.zone || '–' },
      { head: 'Replicas', isNumber: true, cell: (node) => node.replicas },
      { head: 'Leaders', isNumber: true, cell: (node) => node.leads },
      ...USAGE,
      { head: 'Disk', isNumber: true, cell: (node) => size(node.disk_bytes) },
      { head: 'Free', isNumber: true, cell: (node) => size(node.free_bytes) },
      { head: 'Release', cell: (node) => node.release ?? '–' },
    ],
    nodes.map((/** @type {any} */ node) => ({ ...usage.find((row) => row.node === node.node), ...node })),
    (node) => node.node,
  );
}

/** Returns a link to the console of another node. @param {string} address */
export function consoleOf(address) {
  const url = `${location.protocol}//${address}/console`;
  return address && URL.canParse(url) ? h('a', { href: url }, address) : address || '–';
}

/** @param {any} cluster @param {Pager} pager */
function groups({ groups, placement }, pager) {
  const all = [placement, ...groups];
  const [rows, controls] = pager.of(all, 'a group');
  return [
    table(
      'Groups',
      [
        { head: 'Group', cell: (group) => groupLabel(group.group) },
        { head: 'State', cell: (group) => (group.change ? 'changing membership' : group.state) },
        { head: 'Leader node', cell: leaderOf },
        { head: 'Share', isNumber: true, cell: (group) => (group.group === 0 ? '–' : percentage(group.arc_share)) },
        { head: 'Replica lag (entries)', cell: (group) => group.replicas.toSorted(byNode).map(replica) },
      ],
      rows,
      (group) => group.group,
    ),
    controls,
    permissions.has('rebalance') && h('p', null, h('a', { href: to('rebalancing') }, 'Add or remove groups')),
  ];
}

/** @param {number} group */
export function swatch(group) {
  return group === 0 ? null : h('span', { class: 'swatch', 'aria-hidden': 'true', style: { background: colour(group) } });
}

/** @param {number} group */
export function groupLabel(group) {
  return [swatch(group), group === 0 ? 'placement' : group];
}

/** @param {any} group */
export function leaderOf(group) {
  return group.leader === null ? badge('none', 'bad') : nodeLink(group.leader);
}

/** @param {{node: number}} one @param {{node: number}} other */
const byNode = (one, other) => one.node - other.node;

/** @param {any} replica */
function replica({ node, behind, stopped, role }) {
  const lag = stopped ? `stopped: ${stopped}` : behind === null || behind === undefined ? 'unknown' : String(behind);
  const learner = role && role !== 'voter' ? ` (${role})` : '';
  return h('span', { class: `replica ${stopped ? 'bad' : ''}` }, `node ${node}${learner}: ${lag}`);
}
