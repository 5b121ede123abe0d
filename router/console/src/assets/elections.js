// @ts-check
/** Who leads, and who would be next. */

import { change, curl, getExact, quoted, segment } from './api.js';
import { field, shown } from './bytes.js';
import { to } from './page.js';
import { roster } from './roster.js';
import { act, same, table } from './ui.js';
import { brief, valueOf } from './value.js';
import { h } from './view.js';

/** @param {any} candidate */
const says = (candidate) => brief(valueOf(candidate)) || `lease ${candidate.lease}`;

/** @param {import('./page.js').Page} page */
export function show(page) {
  return roster(page, {
    page: 'elections',
    one: 'Election',
    many: 'elections',
    columns: [
      { head: 'Leader', cell: ({ candidates }) => (candidates[0] ? says(candidates[0]) : 'nobody') },
      { head: 'Waiting', isNumber: true, cell: ({ candidates }) => Math.max(0, candidates.length - 1) },
    ],
    load: (name, signal) => getExact(`/v1/elections/${segment(name)}`, ['value'], signal),
    detail,
    none: same('caucus elect scheduler -- scheduler --serve'),
    commands: same(curl('/v1/elections')),
  });
}

/** @param {string} name @param {any} election @param {() => void} reload */
function detail(name, { candidates }, reload) {
  const button = (/** @type {any} */ leader) =>
    h(
      'button',
      { type: 'button', class: 'small danger', onclick: () => void resign(name, leader, reload) },
      'Let the next one lead',
    );
  return [
    table(
      'Candidates in their order; the first one leads',
      [
        { head: 'Says', cell: says },
        { head: 'Token', isNumber: true, cell: (candidate) => candidate.token },
        { head: 'Lease', cell: (candidate) => h('a', { href: to('leases', { lease: candidate.lease }) }, candidate.lease) },
        { head: 'Change', cell: (candidate) => (candidate === candidates[0] ? button(candidate) : '–') },
      ],
      candidates.slice(0, 200),
      (candidate) => candidate.token,
      'Nobody leads.',
    ),
    same(`caucus elect ${quoted(name)} --leader`, curl(`/v1/elections/${encodeURIComponent(name)}`)),
  ];
}

/** @param {string} name @param {any} leader @param {() => void} reload */
async function resign(name, leader, reload) {
  const key = shown(field(leader, 'key'));
  const text = h('p', null, `${says(leader)} leads no more, and isn’t asked. The next candidate gets a higher token.`);
  await act({ title: `End this leadership of ${name}?`, text, yes: 'End it', isDanger: true }, async () => {
    await change('POST', `/v1/elections/${segment(name)}/resign`, { key, token: leader.token });
    return 'The next candidate leads.';
  });
  reload();
}
