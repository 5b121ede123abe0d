// @ts-check
/** The services page: instances and their health. */

import { change, command, curl, getExact, segment } from './api.js';
import { filter } from './reports.js';
import { roster } from './roster.js';
import { act, badge, cliHint, table } from './ui.js';
import { h } from './view.js';

/** @type {Record<string, 'good' | 'warn' | 'bad'>} */
const KINDS = { passing: 'good', warning: 'warn', critical: 'bad' };
/** @type {[string, string][]} */
const HEALTH = [
  ['', 'all'],
  ['passing', 'passing'],
  ['warning', 'warning'],
  ['critical', 'critical'],
];
const INSTANCES = 200;

/** @param {import('./page.js').Page} page */
export function show(page) {
  const { params } = page;
  const [health, tag] = [params.get('health'), params.get('tag')];
  const isWanted = (/** @type {any} */ { status, tags }) => (!health || status === health) && (!tag || tags.includes(tag));
  return roster(page, {
    page: 'services',
    one: 'Service',
    many: 'services',
    recipe: 'service',
    columns: [
      { head: 'Health', cell: ({ instances }) => counts(instances) },
      { head: 'Tags', cell: ({ instances }) => h('code', { class: 'brief' }, tagsOf(instances).join(', ') || '–') },
      { head: 'Instances', isNumber: true, cell: ({ instances }) => instances.length },
    ],
    load: (name, signal) => getExact(`/v1/services/${segment(name)}`, ['metadata'], signal),
    detail: (name, { instances }, reload, canEdit) =>
      detail(name, instances.filter(isWanted), instances.length, reload, canEdit),
    filters: (services) => filters(params, services),
    matches: Boolean(health || tag) && (({ instances }) => instances.some(isWanted)),
    isWide: true,
    none: cliHint('caucus service register web one --address 127.0.0.1 --port 8080 --http /healthz'),
    commands: cliHint('caucus service list', curl('/v1/services')),
  });
}

/** @param {any[]} instances @returns {string[]} */
function tagsOf(instances) {
  return [...new Set(instances.flatMap((instance) => instance.tags))].sort();
}

/** @param {URLSearchParams} params @param {any[]} services */
function filters(params, services) {
  const tags = tagsOf([...services.flatMap(({ instances }) => instances), { tags: params.getAll('tag') }]);
  /** @type {[string, string][]} */
  const options = tags.map((tag) => [tag, tag]);
  return h(
    'div',
    { class: 'row filters' },
    filter('services', params, 'health', 'Health', HEALTH),
    filter('services', params, 'tag', 'Tag', [['', 'all'], ...options]),
  );
}

/** @param {any[]} instances */
function counts(instances) {
  return Object.entries(KINDS).map(([status, kind]) => {
    const count = instances.filter((instance) => instance.status === status).length;
    return count > 0 && [badge(`${count} ${status}`, kind), ' '];
  });
}

/** @param {any} instance */
function checked({ check, ttl }) {
  if (!check) return `heartbeat every ${ttl}\u00a0s`;
  return `${check.http ? `GET ${check.http}` : `TCP ${check.tcp}`} every ${check.interval}\u00a0s`;
}

/** @param {string} name @param {any[]} matching @param {number} total @param {() => void} reload @param {boolean} canEdit */
function detail(name, matching, total, reload, canEdit) {
  const instances = matching.slice(0, INSTANCES);
  return [
    table(
      instances.length < total ? `${instances.length} of ${total} instances` : 'Instances',
      [
        { head: 'Instance', cell: (instance) => instance.id },
        {
          head: 'Health',
          cell: (instance) => [badge(instance.status, KINDS[instance.status]), instance.note && h('div', null, instance.note)],
        },
        { head: 'Address', cell: ({ address, port }) => `${address.includes(':') ? `[${address}]` : address}:${port}` },
        { head: 'Tags', cell: (instance) => instance.tags.join(', ') || '–' },
        { head: 'Check', cell: checked },
        {
          head: 'Metadata',
          cell: (instance) =>
            instance.metadata?.json && instance.metadata.json !== 'null'
              ? h('code', { class: 'brief' }, instance.metadata.json)
              : '–',
        },
        canEdit && {
          head: 'Actions',
          cell: (instance) =>
            h(
              'button',
              {
                type: 'button',
                class: 'small danger',
                'aria-label': `Remove ${instance.id}`,
                onclick: () => void remove(name, instance.id, reload),
              },
              'Remove',
            ),
        },
      ],
      instances,
      (instance) => instance.id,
      total > 0 ? 'No instance matches the filters.' : 'No instances.',
    ),
    cliHint(command`caucus service list ${name}`, curl(`/v1/services/${encodeURIComponent(name)}`)),
  ];
}

/** @param {string} name @param {string} id @param {() => void} reload */
async function remove(name, id, reload) {
  const text = [
    h('p', null, `Clients of ${name} will no longer discover ${id}. The instance may register again.`),
    cliHint(command`caucus service deregister ${name} ${id}`),
  ];
  await act({ title: `Remove the instance ${id}?`, text, yes: 'Remove', isDanger: true }, async () => {
    await change('DELETE', `/v1/services/${segment(name)}/${segment(id)}`);
    return `${id} was removed from ${name}.`;
  });
  reload();
}
