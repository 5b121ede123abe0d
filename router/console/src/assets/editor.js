// @ts-check
/** The key editor. It creates a key, or updates one by compare-and-swap on the revision that it read. */

import { Problem, request, curl, keyPath } from './api.js';
import { shown, utf8 } from './bytes.js';
import { clearDraft, discardDraft } from './draft.js';
import { escapedParts } from './escapes.js';
import { editable } from './text.js';
import { labelled, notice, cliHint, exclusive, formValues, errorMessage } from './ui.js';
import { h } from './view.js';

const TYPES = ['text/plain', 'application/json', 'application/vnd.caucus.integer', 'application/octet-stream'];

/** @typedef {import('./bytes.js').Bytes} Bytes */
/** @typedef {{bytes: Bytes, type: string, revision: string, lease: string}} Found */

/**
 * Renders the form fields for a media type and a value.
 * @param {import('./text.js').Editable} value
 * @param {string} type
 * @param {string[]} types the media types to suggest
 * @param {string} validated says which types are validated
 */
export function fields({ text, kept, isBase64 }, type, types, validated) {
  const hidden = [...new Set(escapedParts(text, true).filter((_, at) => at % 2))].join(' ');
  // A wrapped line would misrepresent the indentation of a file.
  const lines = text.split('\n').length;
  const layout = { rows: Math.min(Math.max(lines + 1, 12), 20), wrap: lines > 2 && 'off' };
  const hints = [
    kept.length > 0 && `The editor preserves ${new Intl.ListFormat('en-GB').format(kept)}.`,
    hidden && `The value contains invisible characters: ${hidden.slice(0, 120)}`,
  ];
  return [
    labelled('Type', h('input', { name: 'type', list: 'types', required: true, value: type, spellcheck: 'false' }), validated),
    h(
      'datalist',
      { id: 'types' },
      types.map((value) => h('option', { value })),
    ),
    labelled(
      isBase64 ? 'Value in base64' : 'Value',
      h('textarea', { name: 'value', ...layout, spellcheck: 'false' }, text),
      isBase64 ? 'A browser cannot edit this value as text without altering it' : hints.filter(Boolean).join(' '),
    ),
  ];
}

let editorCount = 0;

/** Returns the key of a new editor's form. Without it, a re-render would reuse the previous editor's form and its input. */
export function formKey() {
  editorCount += 1;
  return `editor ${editorCount}`;
}

/** Moves the focus to the first field of the editor. */
export function enter() {
  /** @type {HTMLElement | null} */ (document.querySelector('.editor :is(input, textarea)'))?.focus();
}

export class Editor {
  /**
   * @param {Found | null} found `null` for a new key
   * @param {Bytes} key
   * @param {AbortSignal} signal
   * @param {(key: Bytes) => void} done
   * @param {() => void} [draw]
   */
  constructor(found, key, signal, done, draw) {
    this.found = found;
    this.key = key;
    this.signal = signal;
    this.done = done;
    this.draw = draw ?? (() => {});
    this.formKey = formKey();
    this.form = editable(found?.bytes ?? utf8(''), found?.type);
  }

  drawn() {
    const { found, form } = this;
    const cancel = async () => (await discardDraft(document)) && (found ? this.done(this.key) : history.back());
    return h(
      'form',
      { key: this.formKey, class: 'editor', onsubmit: exclusive((event) => this.save(event)) },
      h('h2', { class: 'path' }, found ? shown(this.key) : 'New key'),
      !found &&
        labelled(
          'Key',
          h('input', { name: 'key', required: true, value: shown(this.key), autocomplete: 'off', spellcheck: 'false' }),
        ),
      fields(form, found?.type ?? 'text/plain', TYPES, 'JSON, text and integers are validated'),
      h(
        'p',
        { class: 'quiet' },
        found
          ? `Saving succeeds only if the key is still at revision ${found.revision}.${found.lease ? ` The key stays attached to lease ${found.lease}.` : ''}`
          : 'Saving succeeds only if the key does not exist yet.',
      ),
      h(
        'div',
        { class: 'row' },
        h('button', { class: 'main' }, 'Save'),
        h('button', { type: 'button', onclick: cancel }, 'Cancel'),
      ),
      cliHint(
        curl(
          '/v1/kv/KEY',
          `-X PUT -H '${found ? `if-match: "${found.revision}"` : 'if-none-match: *'}' -H 'content-type: TYPE' -d VALUE`,
        ),
      ),
    );
  }

  /** @param {SubmitEvent} event */
  async save(event) {
    const typed = formValues(event);
    const form = /** @type {HTMLFormElement} */ (event.target);
    const { found } = this;
    const key = found ? this.key : utf8(typed.key);
    try {
      const lease = found?.lease ? `lease=${encodeURIComponent(found.lease)}` : '';
      /** @type {Record<string, string>} */
      const condition = found ? { 'if-match': `"${found.revision}"` } : { 'if-none-match': '*' };
      const response = await request(keyPath(key, lease), {
        method: 'PUT',
        body: this.form.read(typed.value, typed.type),
        headers: { 'content-type': typed.type, ...condition },
      });
      notice(`${shown(key)} was written at revision ${(await response.json()).revision}.`);
      // The user may have left the editor during the request.
      if (!form.isConnected) return;
      clearDraft(form);
      this.done(key);
    } catch (error) {
      const isOther = error instanceof Problem && error.code === 'condition_failed';
      const more = found
        ? 'Another client has modified the key. Copy your changes, cancel, and edit the current value.'
        : 'The key already exists.';
      notice(isOther ? `${errorMessage(error)} ${more}` : errorMessage(error), true);
    }
  }
}
