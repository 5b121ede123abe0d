// @ts-check
/** Things that have names, with a word about each, and one of them in full. */

import { get } from './api.js';
import { each, every, to } from './page.js';
import { labelled, sent, table } from './ui.js';
import { h, patch } from './view.js';

/** Names of a page: each is asked for by itself. */
const NAMES = 25;
const REFRESH = 2_000;

/**
 * @typedef {object} Kind
 * @property {string} page its address
 * @property {string} one what a single one is called
 * @property {string} many the path of all, and the field with their names
 * @property {import('./ui.js').Column[]} columns of what `load` gave
 * @property {(name: string, signal: AbortSignal) => Promise<any>} load
 * @property {(name: string, found: any, reload: () => void) => import('./view.js').Child} detail
 * @property {import('./view.js').Child} none how to make the first one
 * @property {import('./view.js').Child} commands
 */

/** @param {import('./page.js').Page} page @param {Kind} kind */
export async function roster(page, kind) {
  const { root, signal, params } = page;
  const chosen = params.get('name');
  const after = params.get('after') ?? '';
  /** @type {string[]} */
  let names = [];
  let more = false;
  /** @type {Map<string, any>} */
  const known = new Map();

  const read = async () => {
    const path = `/v1/${kind.many}?limit=${NAMES}${after && `&after=${encodeURIComponent(after)}`}`;
    const page = await get(path, signal);
    [names, more] = [page[kind.many], page.more];
    const wanted = chosen === null || names.includes(chosen) ? names : [...names, chosen];
    await each(wanted, async (name) => {
      // One that can't be read takes none of the others away.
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
              `${kind.one} by its name`,
              h('input', { name: 'name', required: true, autocomplete: 'off', spellcheck: 'false' }),
            ),
            h('button', null, 'Open'),
          ),
          table(`${kind.one}s that are in use`, [name, ...safe], rows, (row) => row.name, 'None is in use.'),
          names.length === 0 && !after && kind.none,
          h(
            'p',
            { class: 'row' },
            after && h('a', { href: to(kind.page) }, 'First page'),
            more && h('a', { href: to(kind.page, { after: names.at(-1) }) }, 'Next page'),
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
              : kind.detail(chosen, known.get(chosen), reload),
          ),
      ),
      kind.commands,
    );
  };
  const open = (/** @type {SubmitEvent} */ event) => {
    location.hash = to(kind.page, { name: sent(event).name, after });
  };
  await every(page, REFRESH, read);
}
