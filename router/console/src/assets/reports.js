// @ts-check
/** Shared parts of the pages whose data is collected from all nodes. */

import { get } from './api.js';
import { field } from './bytes.js';
import { select } from './form.js';
import { keyLink } from './links.js';
import { to } from './page.js';
import { labelled } from './ui.js';
import { h } from './view.js';

const NAMES_TTL_MS = 10_000;
/** @type {Record<string, string>} */
const REASONS = {
  unreachable: 'is unreachable',
  timeout: 'did not respond in time',
  unsupported: 'sent an invalid response',
  busy: 'is starting or overloaded',
};

/** The name of each node of the cluster, by ID. @type {Map<number, string | null>} */
let names = new Map();
let namesExpire = 0;

/** Fetches a report, and refreshes the node names with it. @param {string} path @param {AbortSignal} signal */
export async function getReport(path, signal) {
  // A report is useful without the names.
  const [report] = await Promise.all([get(path, signal), refreshNames(signal).catch(() => {})]);
  signal.throwIfAborted();
  return report;
}

/** @param {AbortSignal} signal */
async function refreshNames(signal) {
  if (performance.now() < namesExpire) return;
  const { nodes } = await get('/v1/node-names', signal);
  names = new Map(nodes.map((/** @type {any} */ { node, name }) => [node, name]));
  namesExpire = performance.now() + NAMES_TTL_MS;
}

/** @param {number} node */
export function nodeLabel(node) {
  return names.get(node) ? `${node} (${names.get(node)})` : String(node);
}

/** @param {number} node */
export function nodeLink(node) {
  return h('a', { href: to('node', { id: node }), class: 'node', title: nodeLabel(node) }, nodeLabel(node));
}

/** Whether a node is still in the cluster. @param {number} node */
export function isMember(node) {
  return names.has(node);
}

/** Warns that a report lacks the data of some nodes. @param {{missing: {node: number, reason: string}[]}} report */
export function missingNodes({ missing }) {
  const causes = missing.map(({ node, reason }, at) => [
    at > 0 && '; ',
    'node ',
    nodeLink(node),
    ` ${REASONS[reason] ?? reason}`,
  ]);
  return missing.length > 0 && h('p', { class: 'box warn' }, 'This data may be incomplete: ', causes, '.');
}

/** Renders a note in place of a field that the user may not see, or returns null. @param {any} row @param {string} name */
export function hiddenName(row, name) {
  return row[`${name}_hidden`] ? h('em', { class: 'quiet' }, 'hidden: no read permission') : null;
}

/** Renders the key of a report's row. @param {any} row */
export function reportedKey(row) {
  const key = field(row, 'key');
  return key.length > 0 ? keyLink(key) : hiddenName(row, 'key');
}

/**
 * Renders a menu that sets a parameter of a page, and returns to the first rows.
 * @param {string} page
 * @param {URLSearchParams} params
 * @param {string} name the parameter
 * @param {string} label
 * @param {[string, string][]} options
 */
export function filter(page, params, name, label, options) {
  const onchange = (/** @type {any} */ event) => {
    location.hash = to(page, { ...Object.fromEntries(params), until_ms: '', after: '', [name]: event.target.value });
  };
  return labelled(label, select(name, options, params.get(name) ?? '', { onchange }));
}

/** @param {string} page @param {URLSearchParams} params */
export function nodeFilter(page, params) {
  /** @type {[string, string][]} */
  const nodes = [...names.keys()].map((node) => [String(node), nodeLabel(node)]);
  return filter(page, params, 'node', 'Node', [['', 'all'], ...nodes]);
}

/** Returns the given parameters of a page as the end of an API query. @param {URLSearchParams} params @param {string[]} wanted */
export function forwarded(params, wanted) {
  const given = [...params].filter(([name]) => wanted.includes(name));
  return given.length > 0 ? `&${new URLSearchParams(given)}` : '';
}
