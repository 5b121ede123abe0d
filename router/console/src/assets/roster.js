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
 */

/** @param {import('./page.js').Page} page @param {Kind} kind */
export async function roster(page, kind) {
  const { root, signal, params } = page;
  const chosen = params.get('name');
  const after = params.get('after') ?? '';
  /** @type {string[]} */
  let names = [];
  let next = '';
  /** @type {Map<string, any>} */
  const known = new Map();

  const read = async () => {
    ({ names, cursor: next } = await listNames(kind.recipe, after, NAMES, signal));
    const wanted = chosen === null || names.includes(chosen) ? names : [...names, chosen];
    await each(wanted, async (name) => {
      // A resource that fails to load must not hide the others.
      known.set(name, await kind.load(name, signal).catch((error) => ({ error })));
    });
    draw();
  };
  const reload = () => void read().catch(() => {});
  const draw = () => {
    if (signal.aborted) return;
    const href = (/** @type {string} */ name) => to(kind.page, { name, after });
    const rows = names.map((name) => ({ name, ...known.get(name) }));
    const safe = kind.columns.map((column) => ({
      ...column,
      cell: (/** @type {any} */ row) => (row.error ? '–' : column.cell(row)),
    }));
    const name = {
      head: kind.one,
      cell: (/** @type {any} */ row) =>
        h('a', { href: href(row.name), 'aria-current': row.name === chosen && 'true' }, row.name),
    };
    patch(
      root,
      h(
        'div',
        { class: chosen === null ? '' : 'beside chosen' },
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
          table(`${kind.one}s`, [name, ...safe], rows, (row) => row.name, 'None in use.'),
          names.length === 0 && !after && kind.none,
          h(
            'p',
            { class: 'row' },
            after && h('a', { href: to(kind.page) }, 'First page'),
            next && h('a', { href: to(kind.page, { after: next }) }, 'Next page'),
          ),
        ),
        chosen !== null &&
          known.has(chosen) &&
          h(
            'section',
            { 'aria-label': chosen },
            h('a', { class: 'back', href: to(kind.page, { after }) }, `All ${kind.many}`),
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
    location.hash = to(kind.page, { name: formValues(event).name, after });
  };
  await every(page, REFRESH, read);
}
