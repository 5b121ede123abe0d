// @ts-check
/** A generic list page for named resources, with a summary row for each and a detail view of the selected one. */

import { listNames } from './listing.js';
import { each, every, to } from './page.js';
import { recipeDirectory } from './permissions.js';
import { permissions } from './session.js';
import { labelled, formValues, table } from './ui.js';
import { h, patch } from './view.js';

/** The number of names per page. Each name takes a request of its own. */
const NAMES = 25;
const REFRESH = 2_000;
/** A filter examines this many times more names, and refreshes less often by the same factor. */
const FILTERED = 4;

/**
 * @typedef {object} Kind
 * @property {string} page the page's URL fragment
 * @property {string} one the singular display name
 * @property {string} many the plural display name
 * @property {string} recipe the recipe's name in its keys
 * @property {import('./ui.js').Column[]} columns the columns, computed from the result of `load`
 * @property {(name: string, signal: AbortSignal) => Promise<any>} load
 * @property {(name: string, found: any, reload: () => void, canEdit: boolean) => import('./view.js').Child} detail
 * @property {import('./view.js').Child} none the hint to show when the list is empty
 * @property {import('./view.js').Child} commands
 * @property {(all: any[]) => import('./view.js').Child} [filters] renders the filters for the loaded resources
 * @property {((found: any) => boolean) | false} [matches] the active filter
 * @property {boolean} [isWide] whether the detail view replaces the list
 */

/** @param {import('./page.js').Page} page @param {Kind} kind */
export async function roster(page, kind) {
  const { root, signal, params } = page;
  const chosen = params.get('name');
  const after = params.get('after') ?? '';
  const { matches } = kind;
  const scale = matches ? FILTERED : 1;
  const link = (/** @type {Record<string, string>} */ changed) => to(kind.page, { ...Object.fromEntries(params), ...changed });
  /** @type {string[]} */
  let names = [];
  let next = '';
  /** @type {Map<string, any>} */
  const known = new Map();

  const read = async () => {
    ({ names, cursor: next } = await listNames(kind.recipe, after, scale * NAMES, signal));
    const wanted = chosen === null ? names : [...new Set(kind.isWide ? [chosen] : [...names, chosen])];
    await each(wanted, async (name) => {
      // A resource that fails to load must not hide the others.
      known.set(name, await kind.load(name, signal).catch((error) => ({ error })));
    });
    draw();
  };
  const reload = () => void read().catch(() => {});
  const draw = () => {
    if (signal.aborted) return;
    const loaded = names.filter((name) => known.has(name)).map((name) => ({ name, ...known.get(name) }));
    const rows = loaded.filter((row) => !matches || row.error || matches(row));
    const none =
      matches && names.length > 0 ? `None of the ${names.length} ${kind.many} on this page matches.` : 'None in use.';
    const safe = kind.columns.map((column) => ({
      ...column,
      cell: (/** @type {any} */ row) => (row.error ? '–' : column.cell(row)),
    }));
    const name = {
      head: kind.one,
      cell: (/** @type {any} */ row) =>
        h('a', { href: link({ name: row.name }), 'aria-current': row.name === chosen && 'true' }, row.name),
    };
    patch(
      root,
      kind.filters?.([...known.values()].filter((found) => !found.error)),
      h(
        'div',
        { class: chosen === null ? '' : kind.isWide ? 'alone' : 'beside chosen' },
        !(kind.isWide && chosen !== null) &&
          h(
            'section',
            { 'aria-label': 'All' },
            h(
              'form',
              { class: 'row', onsubmit: open },
              labelled(
                `${kind.one} name`,
                h('input', { name: 'name', required: true, autocomplete: 'off', spellcheck: 'false' }),
              ),
              h('button', null, 'Open'),
            ),
            table(`${kind.one}s`, [name, ...safe], rows, (row) => row.name, none),
            names.length === 0 && !after && permissions.editable(recipeDirectory(kind.recipe)).length > 0 && kind.none,
            h(
              'p',
              { class: 'row' },
              after && h('a', { href: link({ name: '', after: '' }) }, 'First page'),
              next && h('a', { href: link({ name: '', after: next }) }, 'Next page'),
            ),
          ),
        chosen !== null &&
          known.has(chosen) &&
          h(
            'section',
            { 'aria-label': chosen },
            h('a', { class: 'back', href: link({ name: '' }) }, `All ${kind.many}`),
            h('h2', { class: 'path' }, chosen),
            known.get(chosen).error
              ? h('p', { class: 'box bad' }, known.get(chosen).error.message)
              : kind.detail(chosen, known.get(chosen), reload, permissions.canEditAll(recipeDirectory(kind.recipe, chosen))),
          ),
      ),
      permissions.canReadAll(recipeDirectory(kind.recipe)) && kind.commands,
    );
  };
  const open = (/** @type {SubmitEvent} */ event) => {
    location.hash = link({ name: formValues(event).name });
  };
  await every(page, chosen === null ? scale * REFRESH : REFRESH, read);
}
