// @ts-check
/** The page of scheduled backups. */

import { command, curl, get } from './api.js';
import { every } from './page.js';
import { badge, moment, cliHint, size, table } from './ui.js';
import { h, patch } from './view.js';

const EVERY_MS = 10_000;
/** Backups are overdue after this many intervals without one. */
const LATE = 3;

/** @param {import('./page.js').Page} page */
export async function show(page) {
  await every(page, EVERY_MS, async () => patch(page.root, draw(await get('/v1/backups', page.signal))));
}

/** @param {any} response */
function draw({ place, every_minutes: minutes, backups, cluster, failure }) {
  if (!place) {
    return [
      h(
        'p',
        null,
        'Scheduled backups are disabled: no node has a backup destination in its configuration (',
        h('code', null, '[backup]'),
        ').',
      ),
      cliHint('caucus backup create /backups/caucus'),
    ];
  }
  const isOwn = (/** @type {any} */ backup) => !cluster || backup.cluster === cluster;
  const newest = backups.filter(isOwn).at(-1);
  const age = newest ? Date.now() - Date.parse(newest.time) : Infinity;
  const timely = age > LATE * minutes * 60_000 ? badge('overdue', 'bad') : badge('on schedule', 'good');
  const state = failure ? badge('failing', 'bad') : timely;
  const cause = failure ? ` The last attempt failed: ${failure}` : '';
  return [
    h('p', null, state, ` Every ${minutes} minutes an incremental backup is written to `, h('code', null, place), '.', cause),
    table(
      'Newest first. A restore can reach the revision of a full backup, or any revision that its incremental backups cover',
      [
        { head: 'Time', cell: (backup) => moment(Date.parse(backup.time)) },
        { head: 'Cluster', cell: (backup) => (isOwn(backup) ? 'this cluster' : backup.cluster.slice(0, 8)) },
        { head: 'Type', cell: (backup) => (backup.kind === 'full' ? 'full' : 'incremental') },
        { head: 'Up to revision', isNumber: true, cell: (backup) => backup.revision },
        { head: 'Entries', isNumber: true, cell: (backup) => backup.entries },
        { head: 'Size', isNumber: true, cell: (backup) => size(backup.stored_bytes) },
        { head: 'Encrypted', cell: (backup) => (backup.encrypted ? 'yes' : 'no') },
      ],
      backups.slice(-200).reverse(),
      (backup) => backup.backup,
      'No backups yet.',
    ),
    cliHint(command`caucus backup list ${place}`, curl('/v1/backups')),
  ];
}
