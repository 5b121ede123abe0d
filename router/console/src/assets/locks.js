// @ts-check
/** The locks page: holders and waiters. */

import { change, command, curl, get, segment } from './api.js';
import { to } from './page.js';
import { roster } from './roster.js';
import { act, cliHint, table } from './ui.js';
import { h } from './view.js';

/** @param {any} attempt */
const ownerLabel = (attempt) => attempt.owner || `lease ${attempt.lease}`;

/** @param {import('./page.js').Page} page */
export function show(page) {
  return roster(page, {
    page: 'locks',
    one: 'Lock',
    many: 'locks',
    recipe: 'lock',
    columns: [
      { head: 'Held by', cell: ({ holders }) => (holders.length > 1 ? `${holders.length} holders` : holders.map(ownerLabel)) },
      { head: 'Waiting', isNumber: true, cell: ({ waiters }) => waiters.length },
    ],
    load: (name, signal) => get(`/v1/locks/${segment(name)}`, signal),
    detail,
    none: cliHint('caucus lock backup -- ./backup.sh'),
    commands: cliHint('caucus lock --list', curl('/v1/locks')),
  });
}

/** @param {string} name @param {any} lock @param {() => void} reload @param {boolean} canEdit */
function detail(name, { holders, waiters }, reload, canEdit) {
  const columns = [
    { head: 'Owner', cell: (/** @type {any} */ attempt) => attempt.owner || '–' },
    {
      head: 'Kind',
      cell: (/** @type {any} */ attempt) =>
        `${attempt.kind ?? 'not a lock key'}${attempt.permits ? ` of ${attempt.permits}` : ''}`,
    },
    { head: 'Token', isNumber: true, cell: (/** @type {any} */ attempt) => attempt.token },
    {
      head: 'Lease',
      cell: (/** @type {any} */ attempt) => h('a', { href: to('leases', { lease: attempt.lease }) }, attempt.lease),
    },
  ];
  const take = {
    head: 'Actions',
    cell: (/** @type {any} */ holder) =>
      h(
        'button',
        {
          type: 'button',
          class: 'small danger',
          'aria-label': `Force release from ${ownerLabel(holder)}`,
          onclick: () => void force(name, holder, reload),
        },
        'Force release',
      ),
  };
  return [
    table('Holders', [...columns, canEdit && take], holders, (attempt) => attempt.token, 'No holders.'),
    table('Waiters, in queue order', columns, waiters.slice(0, 200), (attempt) => attempt.token, 'No waiters.'),
    cliHint(command`caucus lock ${name} --show`, curl(`/v1/locks/${encodeURIComponent(name)}`)),
  ];
}

/** Releases the displayed acquisition. Its lease may have acquired the lock again. @param {string} name @param {any} holder */
export function release(name, { key, token }) {
  return change('POST', `/v1/locks/${segment(name)}/release`, { key, token });
}

/** @param {string} name @param {any} holder @param {() => void} reload */
async function force(name, holder, reload) {
  const text = [
    h(
      'p',
      null,
      `${ownerLabel(holder)} loses the lock ${name} without its consent. The next waiter acquires it with a higher fencing token.`,
    ),
    cliHint(command`caucus lock ${name} --force ${holder.lease}`),
  ];
  await act({ title: 'Force-release the lock?', text, yes: 'Force release', isDanger: true }, async () => {
    await release(name, holder);
    return `The lock ${name} held by ${ownerLabel(holder)} was released.`;
  });
  reload();
}
