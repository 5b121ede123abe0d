// @ts-check
/** The configuration page: browses entries by path. */

import { command, configPath, curl, getExact } from './api.js';
import { enter } from './editor.js';
import { listNames } from './listing.js';
import { recipeDirectory } from './permissions.js';
import { permissions } from './session.js';
import { ConfigView } from './version.js';
import { every, to } from './page.js';
import { cliHint, table } from './ui.js';
import { brief, valueOf } from './value.js';
import { h, patch } from './view.js';

const REFRESH = 2_000;
const VALUES = 100;
const NAMESPACES = 200;

/** @param {import('./page.js').Page} page */
export async function show(page) {
  const { root, signal, params } = page;
  const path = params.get('path');
  const below = params.get('in') ?? (path ? `${path.split('/')[0]}/` : null);
  const after = params.get('after') ?? '';
  const canEdit =
    below === null ? permissions.editable(recipeDirectory('config')).length > 0 : permissions.canPublish(below.split('/')[0]);
  const isNew = canEdit && params.has('new');
  /** @type {any} */
  let listed;
  const draw = () => {
    if (signal.aborted || !listed) return;
    patch(
      root,
      crumbs(below),
      h(
        'div',
        { class: view ? 'beside chosen' : '' },
        h(
          'section',
          { 'aria-label': 'Values' },
          canEdit &&
            h(
              'p',
              { class: 'row' },
              h('a', { class: 'button main', href: to('config', { in: below ?? '', new: 1 }) }, 'New value'),
            ),
          below === null ? namespaces(listed, after) : values(listed, below, after, path),
        ),
        view &&
          h(
            'section',
            { 'aria-label': path ?? 'New value' },
            h('a', { class: 'back', href: to('config', { in: below ?? '' }) }, 'Back to the list'),
            view.drawn(),
          ),
      ),
      cliHint(command`caucus config list ${below ?? 'app/'}`, curl(below === null ? '/v1/config' : configPath(below))),
    );
  };
  const view = path || isNew ? new ConfigView(path, below ?? '', signal, draw) : null;
  await every(page, REFRESH, async () => {
    const more = after && `&after=${encodeURIComponent(after)}`;
    const reads =
      below === null
        ? listNames('config', after, NAMESPACES, signal)
        : getExact(`${configPath(below)}?limit=${VALUES}${more}`, ['value'], signal);
    const isFirst = !listed;
    [listed] = await Promise.all([reads, view?.load()]);
    draw();
    if (isNew && isFirst) enter();
  });
}

/** @param {string | null} below */
function crumbs(below) {
  const names = (below ?? '').split('/').filter(Boolean);
  const link = (/** @type {string} */ name, /** @type {number} */ at) =>
    h('li', null, h('a', { href: to('config', { in: `${names.slice(0, at + 1).join('/')}/` }) }, `${name}/`));
  return h(
    'nav',
    { 'aria-label': 'Path', class: 'crumbs' },
    h('ol', null, h('li', null, h('a', { href: to('config') }, 'all namespaces')), names.map(link)),
  );
}

/** @param {any} listed @param {string} after */
function namespaces(listed, after) {
  const { names, cursor } = listed;
  return [
    table(
      'Namespaces',
      [{ head: 'Namespace', cell: ({ name }) => h('a', { href: to('config', { in: `${name}/` }) }, name) }],
      names.map((/** @type {string} */ name) => ({ name })),
      ({ name }) => name,
      'No configuration has been published yet.',
    ),
    pages(to('config'), cursor && to('config', { after: cursor }), after),
  ];
}

/** @param {any} listed @param {string} below @param {string} after @param {string | null} path */
function values({ entries, more }, below, after, path) {
  return [
    table(
      'Values',
      [
        {
          head: 'Path',
          cell: (entry) =>
            h(
              'a',
              { href: to('config', { in: below, after, path: entry.path }), 'aria-current': entry.path === path && 'true' },
              entry.path.slice(below.length) || entry.path,
            ),
        },
        { head: 'Value', cell: (entry) => h('code', { class: 'brief' }, brief(valueOf(entry))) },
        { head: 'Version', isNumber: true, cell: (entry) => entry.version ?? '–' },
      ],
      entries,
      (entry) => entry.path,
      'No values under this path.',
    ),
    pages(to('config', { in: below }), more && to('config', { in: below, after: entries.at(-1)?.path }), after),
  ];
}

/** @param {string} first @param {string | false} next @param {string} after */
function pages(first, next, after) {
  return h('p', { class: 'row' }, after && h('a', { href: first }, 'First page'), next && h('a', { href: next }, 'Next page'));
}
