// @ts-check
/** The key browser: lists keys by directory and shows the selected key. */

import { command, curl } from './api.js';
import { percent, shown, textOf, utf8, field } from './bytes.js';
import { Editor, enter } from './editor.js';
import { KeyView } from './key.js';
import { listDirectory } from './listing.js';
import { bytesOf, to, showError, withBytes } from './page.js';
import { keepCurrent } from './refresh.js';
import { permissions } from './session.js';
import { labelled, cliHint, formValues, streamState } from './ui.js';
import { h, patch } from './view.js';

/** The number of keys per page: few enough to render at once. */
const LIMIT = 200;

/** @typedef {import('./bytes.js').Bytes} Bytes */

/** @param {import('./page.js').Page} page */
export async function show(page) {
  const browser = new Browser(page);
  await browser.load().catch((error) => page.signal.aborted || showError(error));
  if (browser.editor) enter();
  await browser.watch();
}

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
    this.dir = bytesOf(params, 'dir') ?? (this.key ? parent(this.key) : permissions.home());
    this.start = params.get('start') ?? '';
    this.cursor = params.get('cursor') ?? '';
    /** @type {import('./listing.js').Listing | null} */
    this.listed = null;
    /** @type {[import('./stream.js').State, any]} */
    this.stream = ['connecting', undefined];
    const draw = () => this.draw();
    this.view = this.key && new KeyView(this.key, signal, draw);
    this.editable = permissions.editable(this.dir).at(0);
    this.editor =
      params.has('new') && this.editable
        ? new Editor(null, utf8(shown(this.editable.start) || '/'), signal, (key) => this.go(key))
        : null;
  }

  /** @param {Bytes} key */
  go(key) {
    location.hash = to('keys', { ...withBytes('dir', parent(key)), ...withBytes('key', key) });
  }

  /** @returns {Promise<void>} */
  async load() {
    const prefix = new Uint8Array([...this.dir, ...utf8(this.start)]);
    const [listed] = await Promise.all([listDirectory(prefix, this.cursor, LIMIT, this.signal), this.view?.load()]);
    if (prefix.length === 0 && !this.cursor && !listed.cursor && listed.items.length === 0 && listed.folders.length === 1) {
      // All keys share one top-level directory, nearly always `/`, so open it.
      this.dir = listed.folders[0];
      return this.load();
    }
    this.listed = listed;
    return this.draw();
  }

  /** Refreshes the view when keys change. */
  watch() {
    const reload = () => this.load();
    return keepCurrent(this.dir, this.signal, reload, (state, problem) => {
      this.stream = [state, problem];
      this.draw();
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
      permissions.canReadAll(this.dir) &&
        cliHint(
          this.dir.length ? command`caucus kv list ${this.dir}` : 'caucus kv list',
          curl(`/v1/kv?prefix=${percent(this.dir)}&keys_only`),
        ),
    );
  }

  /** Returns the back link for narrow screens, which show only one pane. */
  back() {
    return h('a', { class: 'back', href: to('keys', withBytes('dir', this.dir)) }, 'Back to the list');
  }

  crumbs() {
    const crumbs = [h('li', null, h('a', { href: `${to('keys')}?dir=` }, 'all keys'))];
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
        h('input', {
          key: shown(this.dir),
          name: 'start',
          type: 'search',
          value: this.start,
          autocomplete: 'off',
          spellcheck: 'false',
        }),
      ),
      h('button', null, 'Show'),
      this.editable && h('a', { class: 'button main', href: create }, 'New key'),
    );
  }

  list() {
    if (!this.listed) return h('p', { class: 'quiet' }, 'Loading…');
    const { items, folders, cursor } = this.listed;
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
        h('span', { class: 'quiet' }, `revision ${item.revision}`),
      );
    };
    if (items.length + folders.length === 0 && !cursor) {
      const isDenied = permissions.readable(this.dir).length === 0;
      return h('p', { class: 'quiet' }, isDenied ? 'Your roles grant no read permission on this directory.' : 'No keys here.');
    }
    return [
      shown(this.dir).startsWith('/@') &&
        h(
          'p',
          { class: 'box warn' },
          'These keys belong to locks, topics and other recipes. Editing them directly can break the recipes’ guarantees.',
        ),
      h('ul', { class: 'keys' }, folders.map(folder), items.map(leaf)),
      h(
        'p',
        { class: 'row' },
        this.cursor && h('a', { href: to('keys', address) }, 'First page'),
        cursor && h('a', { href: to('keys', { ...address, cursor }) }, 'Next page'),
      ),
    ];
  }
}
