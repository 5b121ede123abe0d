// @ts-check
/** The quotas page: the limits and the usage of key prefixes. */

import { Problem, change, curl, get } from './api.js';
import { field, shown, toBase64, utf8 } from './bytes.js';
import { formDialog, input, select } from './form.js';
import { directoryLink } from './links.js';
import { every } from './page.js';
import { hiddenName } from './reports.js';
import { permissions } from './session.js';
import { Pager, act, badge, button, cliHint, count, labelled, rowActions, size, table } from './ui.js';
import { h, patch } from './view.js';

/** Each refresh can make the node scan the keys under the quotas. */
const REFRESH = 30_000;
const QUOTAS = '/v1/quotas?timeout=60';
const UNITS = ['B', 'KiB', 'MiB', 'GiB'];
const NEARLY_FULL = 0.8;

/** @typedef {() => Promise<void>} Reload */

/** @param {Uint8Array} prefix */
const quotaPath = (prefix) => `${QUOTAS}&prefix64=${encodeURIComponent(toBase64(prefix))}`;
/** @param {any} quota */
const nameOf = (quota) => shown(field(quota, 'prefix'));

/** @param {import('./page.js').Page} page */
export function show(page) {
  const isAdmin = permissions.canAdminister();
  /** @type {any[]} */
  let quotas = [];
  const draw = () => {
    const [rows, controls] = pager.of(quotas, 'a prefix');
    const create = () => edit(reload);
    const actions = (/** @type {any} */ quota) =>
      !quota.prefix_hidden &&
      rowActions(
        nameOf(quota),
        () => edit(reload, quota),
        () => remove(quota, reload),
      );
    patch(
      page.root,
      h('p', { class: 'quiet' }, 'A quota limits the current keys and values under a prefix, for all clients.'),
      isAdmin && h('p', null, button('New quota', create, 'main')),
      table(
        'Quotas',
        [
          {
            head: 'Prefix',
            cell: (quota) => hiddenName(quota, 'prefix') ?? directoryLink(field(quota, 'prefix')),
          },
          { head: 'Keys', cell: (quota) => usage(quota.used?.keys, quota.keys, count) },
          { head: 'Size', cell: (quota) => usage(quota.used?.bytes, quota.bytes, size) },
          isAdmin && { head: 'Actions', cell: actions },
        ],
        rows,
        (quota) => (quota.prefix_hidden ? quotas.indexOf(quota) : nameOf(quota)),
        'No quotas.',
      ),
      controls,
      cliHint('caucus quota list', curl('/v1/quotas')),
    );
  };
  const pager = new Pager(draw, (quota) => (quota.prefix_hidden ? '' : nameOf(quota)));
  /** @type {Reload} */
  const reload = async () => {
    quotas = (await get(QUOTAS, page.signal)).quotas;
    draw();
  };
  return every(page, REFRESH, reload);
}

/** @param {number | undefined} used @param {number | undefined} limit @param {(value: number) => string} format */
function usage(used, limit, format) {
  if (used === undefined)
    return h('span', { class: 'quiet' }, `not counted yet, ${limit ? `limit ${format(limit)}` : 'no limit'}`);
  if (!limit) return [format(used), h('span', { class: 'quiet' }, ', no limit')];
  const meter = h('meter', { max: limit, high: NEARLY_FULL * limit, value: used, 'aria-label': 'Usage' });
  return [meter, ` ${format(used)} of ${format(limit)} `, used >= limit && badge('full', 'bad')];
}

/** @param {Reload} reload @param {any} [quota] */
function edit(reload, quota) {
  const power = quota?.bytes ? UNITS.findLastIndex((_, at) => quota.bytes % 1024 ** at === 0) : UNITS.indexOf('MiB');
  const number = { type: 'number', min: 1, placeholder: 'no limit' };
  const fields = [
    !quota && labelled('Prefix', input('prefix', { required: true, placeholder: '/app/' })),
    h(
      'div',
      { class: 'row' },
      labelled('Keys', input('keys', { ...number, value: quota?.keys })),
      labelled('Size', input('size', { ...number, value: quota?.bytes && quota.bytes / 1024 ** power })),
      labelled('Unit', select('power', Object.entries(UNITS), String(power))),
    ),
  ];
  return formDialog(quota ? `Edit the quota on ${nameOf(quota)}` : 'New quota', fields, async (values) => {
    const prefix = quota ? field(quota, 'prefix') : utf8(String(values.get('prefix')));
    await checkUnchanged(prefix, quota);
    const bytes = Number(values.get('size')) * 1024 ** Number(values.get('power'));
    await change('PUT', quotaPath(prefix), { keys: Number(values.get('keys')), bytes });
    await reload();
    return `The quota on ${shown(prefix)} was saved.`;
  });
}

/**
 * Fails if a quota has changed since the page listed it. The check is not atomic with the write that follows.
 * @param {Uint8Array} prefix
 * @param {any} [original] `undefined` for a new quota
 */
export async function checkUnchanged(prefix, original) {
  const { quotas } = await get(QUOTAS);
  const current = quotas.find((/** @type {any} */ quota) => toBase64(field(quota, 'prefix')) === toBase64(prefix));
  if (current?.keys === original?.keys && current?.bytes === original?.bytes) return;
  const detail = original ? 'another client has changed the quota; reload the page' : `${shown(prefix)} already has a quota`;
  throw new Problem({ title: 'not saved', detail });
}

/** @param {any} quota @param {Reload} reload */
function remove(quota, reload) {
  const text = h('p', null, 'The keys under the prefix are kept.');
  return act({ title: `Delete the quota on ${nameOf(quota)}?`, text, yes: 'Delete', isDanger: true }, async () => {
    await change('DELETE', quotaPath(field(quota, 'prefix')));
    await reload();
    return `The quota on ${nameOf(quota)} was deleted.`;
  });
}
