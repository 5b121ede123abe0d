// @ts-check
/** The key browser: lists keys by directory and shows the selected key. */

import { curl, get, quoted } from './api.js';
import { percent, shown, textOf, utf8, field } from './bytes.js';
import { Editor, enter } from './editor.js';
import { KeyView } from './key.js';
import { bytesOf, to, showError, withBytes } from './page.js';
import { follow } from './stream.js';
import { labelled, cliHint, formValues, streamState } from './ui.js';
import { h, patch } from './view.js';

/** The number of keys per page: few enough to render at once. */
const LIMIT = 200;
/** Changes arrive in bursts, so the list is reloaded this many milliseconds after the first one. */
const GATHER = 300;

/** @typedef {import('./bytes.js').Bytes} Bytes */

/** @param {import('./page.js').Page} page */
export async function show(page) {
  const browser = new Browser(page);
  await browser.load().catch((error) => page.signal.aborted || showError(error));
  if (browser.editor) enter();
  await browser.watch();
}

/** @param {string} prefix */
const listing = (prefix) => `/v1/kv?prefix=${prefix}&delimiter=/&keys_only&limit=${LIMIT}`;
const ALL = listing('');

/** Returns the parent directory of a key or directory. @param {Bytes} path */
function parent(path) {
  return path.slice(0, path.lastIndexOf(47, path.length - 2) + 1);
}

class Browser {
  /** @param {import('./page.js').Page} page */
  constructor({ root, params, signal }) {
    this.root = root;
    this.signal = signal;
    this.key = bytesOf(params, 'key');
    this.dir = bytesOf(params, 'dir') ?? (this.key ? parent(this.key) : utf8(''));
    this.start = params.get('start') ?? '';
    this.cursor = params.get('cursor') ?? '';
    /** @type {any} */
    this.listed = null;
    /** @type {[import('./stream.js').State, any]} */
    this.stream = ['connecting', undefined];
    const draw = () => this.draw();
    this.view = this.key && new KeyView(this.key, signal, draw);
    this.editor = params.has('new') ? new Editor(null, utf8(shown(this.dir) || '/'), signal, (key) => this.go(key)) : null;
  }

  /** @param {Bytes} key */
  go(key) {
    location.hash = to('keys', { ...withBytes('dir', parent(key)), ...withBytes('key', key) });
  }

  /** @returns {Promise<void>} */
  async load() {
    const prefix = percent(this.dir) + encodeURIComponent(this.start);
    const cursor = this.cursor && `&cursor=${encodeURIComponent(this.cursor)}`;
    const path = listing(prefix) + cursor;
    const [listed] = await Promise.all([get(path, this.signal), this.view?.load()]);
    const { items, prefixes, prefixes64 } = listed;
    if (path === ALL && items.length === 0 && prefixes.length === 1 && !prefixes64) {
      // All keys share one top-level directory, nearly always `/`, so open it.
      this.dir = utf8(prefixes[0]);
      return this.load();
    }
    this.listed = listed;
    return this.draw();
  }

  /** Refreshes the view when keys change. */
  async watch() {
    let timer = 0;
    const again = () => {
      timer ||= window.setTimeout(() => {
        timer = 0;
        if (!this.signal.aborted)
          this.load().then(
            () => showError(null),
            (error) => this.signal.aborted || showError(error),
          );
      }, GATHER);
    };
    await follow(`/v1/watch?prefix=${percent(this.dir)}&keys_only`, this.signal, {
      message: again,
      missed: again,
      state: (state, problem) => {
        this.stream = [state, problem];
        if (state === 'live') again();
        this.draw();
      },
    });
  }

  draw() {
    if (this.signal.aborted) return;
    const isChosen = Boolean(this.view || this.editor);
    patch(
      this.root,
      h('div', { class: 'row' }, this.crumbs(), streamState(...this.stream)),
      h(
        'div',
        { class: isChosen ? 'beside chosen' : '' },
        h('section', { 'aria-label': 'Keys', class: 'list' }, this.search(), this.list()),
        this.view &&
          h(
            'section',
            { 'aria-label': 'Key' },
            this.back(),
            this.view.drawn(() => void this.load()),
          ),
        this.editor && h('section', { 'aria-label': 'New key' }, this.back(), this.editor.drawn()),
      ),
      cliHint(
        `caucus kv list${this.dir.length ? ` ${quoted(shown(this.dir))}` : ''}`,
        curl(`/v1/kv?prefix=${percent(this.dir)}&keys_only`),
      ),
    );
  }

  /** Returns the back link for narrow screens, which show only one pane. */
  back() {
    return h('a', { class: 'back', href: to('keys', withBytes('dir', this.dir)) }, 'Back to the list');
  }

  crumbs() {
    const crumbs = [h('li', null, h('a', { href: to('keys') }, 'all keys'))];
    let from = 0;
    for (let at = this.dir.indexOf(47); at >= 0; at = this.dir.indexOf(47, from)) {
      const name = shown(this.dir.slice(from, at + 1));
      from = at + 1;
      const isLast = from === this.dir.length;
      const href = to('keys', withBytes('dir', this.dir.slice(0, from)));
      crumbs.push(h('li', null, h('a', { href, 'aria-current': isLast && !this.view && 'location' }, name)));
    }
    return h('nav', { 'aria-label': 'Directory', class: 'crumbs' }, h('ol', null, crumbs));
  }

  search() {
    const onsubmit = (/** @type {SubmitEvent} */ event) => {
      location.hash = to('keys', { ...withBytes('dir', this.dir), start: formValues(event).start });
    };
    const create = to('keys', { ...withBytes('dir', this.dir), new: 1 });
    return h(
      'form',
      { class: 'row', onsubmit },
      labelled(
        'Prefix',
        h('input', { name: 'start', type: 'search', value: this.start, autocomplete: 'off', spellcheck: 'false' }),
      ),
      h('button', null, 'Show'),
      h('a', { class: 'button main', href: create }, 'New key'),
    );
  }

  list() {
    if (!this.listed) return h('p', { class: 'quiet' }, 'Loading…');
    const { items, prefixes, prefixes64, cursor } = this.listed;
    const folded = [
      ...prefixes.map((/** @type {string} */ prefix) => field({ prefix }, 'prefix')),
      ...(prefixes64 ?? []).map((/** @type {string} */ prefix64) => field({ prefix64 }, 'prefix')),
    ];
    const address = { ...withBytes('dir', this.dir), start: this.start };
    const rest = (/** @type {Bytes} */ path) => shown(path.slice(this.dir.length)) || shown(path);
    const folder = (/** @type {Bytes} */ path) =>
      h('li', { key: `d${shown(path)}` }, h('a', { href: to('keys', withBytes('dir', path)), class: 'folder' }, rest(path)));
    const leaf = (/** @type {any} */ item) => {
      const key = field(item, 'key');
      const isShown = this.key && shown(key) === shown(this.key);
      const href = to('keys', { ...address, cursor: this.cursor, ...withBytes('key', key) });
      return h(
        'li',
        { key: `k${shown(key)}` },
        h('a', { href, 'aria-current': isShown && 'true' }, rest(key), textOf(key) === null && ' (not UTF-8)'),
        h('span', { class: 'quiet' }, item.revision),
      );
    };
    if (items.length + folded.length === 0) return h('p', { class: 'quiet' }, 'No keys here.');
    return [
      shown(this.dir).startsWith('/@') &&
        h(
          'p',
          { class: 'box warn' },
          'These keys belong to locks, topics and other recipes. Editing them directly can break the recipes’ guarantees.',
        ),
      h('ul', { class: 'keys' }, folded.map(folder), items.map(leaf)),
      h(
        'p',
        { class: 'row' },
        this.cursor && h('a', { href: to('keys', address) }, 'First page'),
        cursor && h('a', { href: to('keys', { ...address, cursor }) }, 'Next page'),
      ),
    ];
  }
}
