// @ts-check
/** The elections page: leaders and waiting candidates. */

import { change, command, curl, getExact, segment } from './api.js';
import { field, shown } from './bytes.js';
import { to } from './page.js';
import { roster } from './roster.js';
import { act, cliHint, table } from './ui.js';
import { brief, valueOf } from './value.js';
import { h } from './view.js';

/** @param {any} candidate */
const candidateLabel = (candidate) => brief(valueOf(candidate)) || `lease ${candidate.lease}`;

/** @param {import('./page.js').Page} page */
export function show(page) {
  return roster(page, {
    page: 'elections',
    one: 'Election',
    many: 'elections',
    recipe: 'election',
    columns: [
      { head: 'Leader', cell: ({ candidates }) => (candidates[0] ? candidateLabel(candidates[0]) : 'none') },
      { head: 'Waiting', isNumber: true, cell: ({ candidates }) => Math.max(0, candidates.length - 1) },
    ],
    load: (name, signal) => getExact(`/v1/elections/${segment(name)}`, ['value'], signal),
    detail,
    none: cliHint('caucus elect scheduler -- scheduler --serve'),
    commands: cliHint('caucus elect --list', curl('/v1/elections')),
  });
}

/** @param {string} name @param {any} election @param {() => void} reload @param {boolean} canEdit */
function detail(name, { candidates }, reload, canEdit) {
  const button = (/** @type {any} */ leader) =>
    h(
      'button',
      { type: 'button', class: 'small danger', onclick: () => void resign(name, leader, reload) },
      'Force resignation',
    );
  return [
    table(
      'Candidates in order; the first is the leader',
      [
        { head: 'Value', cell: candidateLabel },
        { head: 'Token', isNumber: true, cell: (candidate) => candidate.token },
        { head: 'Lease', cell: (candidate) => h('a', { href: to('leases', { lease: candidate.lease }) }, candidate.lease) },
        canEdit && { head: 'Actions', cell: (candidate) => (candidate === candidates[0] ? button(candidate) : '–') },
      ],
      candidates.slice(0, 200),
      (candidate) => candidate.token,
      'No leader.',
    ),
    cliHint(command`caucus elect ${name} --leader`, curl(`/v1/elections/${encodeURIComponent(name)}`)),
  ];
}

/** @param {string} name @param {any} leader @param {() => void} reload */
async function resign(name, leader, reload) {
  const key = shown(field(leader, 'key'));
  const text = h(
    'p',
    null,
    `${candidateLabel(leader)} loses leadership without its consent. The next candidate gets a higher fencing token.`,
  );
  await act({ title: `Force the leader of ${name} to resign?`, text, yes: 'Force resignation', isDanger: true }, async () => {
    await change('POST', `/v1/elections/${segment(name)}/resign`, { key, token: leader.token });
    return 'Leadership has passed to the next candidate, if there is one.';
  });
  reload();
}
