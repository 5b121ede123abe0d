// @ts-check
/** The usage page: the busiest users of the cluster or of one node. */

import { curl } from './api.js';
import { every } from './page.js';
import { forwarded, getReport, missingNodes, nodeFilter } from './reports.js';
import { cliHint, size, table } from './ui.js';
import { rate } from './units.js';
import { h, patch } from './view.js';

const REFRESH = 5_000;
const ROWS = 100;
/** @type {import('./ui.js').Column[]} */
const COLUMNS = [
  { head: 'User', cell: (row) => row.user },
  { head: 'Requests/s', isNumber: true, cell: (row) => rate(row.requests_per_s) },
  { head: 'Bytes/s', isNumber: true, cell: (row) => size(row.bytes_per_s) },
  { head: 'Scanned/s', isNumber: true, cell: (row) => size(row.scanned_bytes_per_s) },
  { head: 'Waits/s', isNumber: true, cell: (row) => rate(row.waits_per_s) },
  { head: 'Refusals/s', isNumber: true, cell: (row) => rate(row.refusals_per_s) },
  { head: 'Connections', isNumber: true, cell: (row) => row.connections },
  { head: 'Watches', isNumber: true, cell: (row) => row.watches },
];

/** @param {import('./page.js').Page} page */
export function show(page) {
  const { root, signal, params } = page;
  const path = `/v1/usage?limit=${ROWS}${forwarded(params, ['node'])}`;
  return every(page, REFRESH, async () => {
    const usage = await getReport(path, signal);
    patch(
      root,
      h('p', { class: 'quiet' }, `The table shows the ${ROWS} busiest users of the last few seconds. Limits apply per node.`),
      usage.others_hidden && h('p', { class: 'quiet' }, 'The usage of other users requires the admin privilege.'),
      missingNodes(usage),
      h('div', { class: 'row filters' }, nodeFilter('usage', params)),
      table('Usage by user', COLUMNS, usage.users, (row) => row.user, 'The latest sample contains no authenticated users.'),
      cliHint('caucus top --by user', curl(path)),
    );
  });
}
