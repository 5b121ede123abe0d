// @ts-check
/** Who holds locks, and who waits for them. */

import { change, curl, get, quoted, segment } from './api.js';
import { to } from './page.js';
import { roster } from './roster.js';
import { act, same, table } from './ui.js';
import { h } from './view.js';

/** @param {any} attempt */
const who = (attempt) => attempt.owner || `lease ${attempt.lease}`;

/** @param {import('./page.js').Page} page */
export function show(page) {
  return roster(page, {
    page: 'locks',
    one: 'Lock',
    many: 'locks',
    columns: [
      { head: 'Held by', cell: ({ holders }) => (holders.length > 1 ? `${holders.length} holders` : holders.map(who)) },
      { head: 'Waiting', isNumber: true, cell: ({ waiters }) => waiters.length },
    ],
    load: (name, signal) => get(`/v1/locks/${segment(name)}`, signal),
    detail,
    none: same('caucus lock backup -- ./backup.sh'),
    commands: same(curl('/v1/locks')),
  });
}

/** @param {string} name @param {any} lock @param {() => void} reload */
function detail(name, { holders, waiters }, reload) {
  const columns = [
    { head: 'Owner', cell: (/** @type {any} */ attempt) => attempt.owner || '–' },
    {
      head: 'Kind',
      cell: (/** @type {any} */ attempt) =>
        `${attempt.kind ?? 'not a lock’s key'}${attempt.permits ? ` of ${attempt.permits}` : ''}`,
    },
    { head: 'Token', isNumber: true, cell: (/** @type {any} */ attempt) => attempt.token },
    {
      head: 'Lease',
      cell: (/** @type {any} */ attempt) => h('a', { href: to('leases', { lease: attempt.lease }) }, attempt.lease),
    },
  ];
  const take = {
    head: 'Change',
    cell: (/** @type {any} */ holder) =>
      h(
        'button',
        {
          type: 'button',
          class: 'small danger',
          'aria-label': `Take away from ${who(holder)}`,
          onclick: () => void force(name, holder, reload),
        },
        'Take away',
      ),
  };
  return [
    table('Holders', [...columns, take], holders, (attempt) => attempt.token, 'Nobody holds it.'),
    table('Waiting, the next one first', columns, waiters.slice(0, 200), (attempt) => attempt.token, 'Nobody waits.'),
    same(`caucus lock ${quoted(name)} --show`, curl(`/v1/locks/${encodeURIComponent(name)}`)),
  ];
}

/** @param {string} name @param {any} holder @param {() => void} reload */
async function force(name, holder, reload) {
  const text = [
    h('p', null, `${who(holder)} loses the lock ${name}, and isn’t asked. The next one gets it with a higher token.`),
    same(`caucus lock ${quoted(name)} --force ${holder.lease}`),
  ];
  await act({ title: 'Take the lock away?', text, yes: 'Take away', isDanger: true }, async () => {
    await change('DELETE', `/v1/locks/${segment(name)}/holders/${holder.lease}`);
    return `The lock ${name} was taken from ${who(holder)}.`;
  });
  reload();
}
