// @ts-check
/** The history holds on the cluster page. */

import { curl } from './api.js';
import { badge, cliHint, section, table } from './ui.js';
import { age } from './units.js';
import { h } from './view.js';

/** @param {any} response the response of `GET /v1/holds` */
export function holdsSection({ enabled, overridden, floor, oldest_revision: oldest, holds }) {
  return section(
    'History holds',
    overridden && h('p', { class: 'box warn' }, 'A nearly full disk overrides the holds.'),
    table(
      `Clients can read from revision ${floor}, and backups from revision ${oldest}`,
      [
        { head: 'Name', cell: (hold) => hold.name },
        { head: 'State', cell: (hold) => (hold.broken ? badge('broken', 'bad') : badge('intact', 'good')) },
        { head: 'From revision', isNumber: true, cell: (hold) => hold.held_revision },
        { head: 'Expires in', isNumber: true, cell: (hold) => age(1000 * hold.rest) },
      ],
      holds,
      (hold) => hold.name,
      enabled ? 'No holds exist.' : 'History holds are disabled.',
    ),
    cliHint(enabled ? 'caucus hold list' : 'caucus hold enable', curl('/v1/holds')),
  );
}
