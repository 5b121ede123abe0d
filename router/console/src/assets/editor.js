// @ts-check
/** Writes a key: a new one, or one that nobody else has changed since it was read. */

import { Problem, ask, curl, keyPath } from './api.js';
import { fromBase64, shown, textOf, toBase64, utf8 } from './bytes.js';
import { labelled, notice, same, sent, words } from './ui.js';
import { h } from './view.js';

const TYPES = ['text/plain', 'application/json', 'application/vnd.caucus.integer', 'application/octet-stream'];

/** @typedef {import('./bytes.js').Bytes} Bytes */
/** @typedef {{bytes: Bytes, type: string, revision: string, lease: string}} Found */

/**
 * How bytes can stand in a field for text and come back the same. Such fields know one end of lines, and no other bytes
 * than text.
 * @param {Bytes} bytes
 */
export function form(bytes) {
  const text = textOf(bytes);
  const field = h('textarea');
  for (const end of ['\n', '\r\n']) {
    if (text === null) break;
    field.value = text;
    const back = field.value.replaceAll('\n', end);
    if (back === text)
      return {
        text,
        read: (/** @type {string} */ typed) => utf8(typed.replaceAll('\r\n', '\n').replaceAll('\n', end)),
        isBase64: false,
      };
  }
  return { text: toBase64(bytes), read: (/** @type {string} */ typed) => fromBase64(typed.replace(/\s/g, '')), isBase64: true };
}

/**
 * The fields for a type and a value.
 * @param {{text: string, isBase64: boolean}} value as `form` has it
 * @param {string} type
 * @param {string[]} types that are proposed
 */
export function fields({ text, isBase64 }, type, types) {
  return [
    labelled(
      'Type',
      h('input', { name: 'type', list: 'types', required: true, value: type, spellcheck: 'false' }),
      'JSON, text and integers are checked',
    ),
    h(
      'datalist',
      { id: 'types' },
      types.map((value) => h('option', { value })),
    ),
    labelled(
      isBase64 ? 'Value in base64' : 'Value',
      h('textarea', { name: 'value', rows: 12, spellcheck: 'false' }, text),
      isBase64 ? 'It isn’t text that a browser gives back unchanged, so its bytes stand here' : undefined,
    ),
  ];
}

/** Whoever has opened a form goes on in it. */
export function enter() {
  /** @type {HTMLElement | null} */ (document.querySelector('.editor :is(input, textarea)'))?.focus();
}

export class Editor {
  /**
   * @param {Found | null} found `null`: the key is a new one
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
    this.form = form(found?.bytes ?? utf8(''));
  }

  drawn() {
    const { found, form } = this;
    const cancel = found ? () => this.done(this.key) : () => history.back();
    return h(
      'form',
      { class: 'editor', onsubmit: (/** @type {SubmitEvent} */ event) => void this.save(event) },
      h('h2', { class: 'path' }, found ? shown(this.key) : 'New key'),
      !found &&
        labelled(
          'Key',
          h('input', { name: 'key', required: true, value: shown(this.key), autocomplete: 'off', spellcheck: 'false' }),
        ),
      fields(form, found?.type ?? 'text/plain', TYPES),
      h(
        'p',
        { class: 'quiet' },
        found
          ? `It is written if the key is still at revision ${found.revision}.${found.lease ? ` It stays with its lease ${found.lease}.` : ''}`
          : 'It is written if there is no such key yet.',
      ),
      h(
        'div',
        { class: 'row' },
        h('button', { class: 'main' }, 'Save'),
        h('button', { type: 'button', onclick: cancel }, 'Cancel'),
      ),
      same(
        curl(
          '/v1/kv/KEY',
          `-X PUT -H '${found ? `if-match: "${found.revision}"` : 'if-none-match: *'}' -H 'content-type: TYPE' -d VALUE`,
        ),
      ),
    );
  }

  /** @param {SubmitEvent} event */
  async save(event) {
    const typed = sent(event);
    const { found } = this;
    const key = found ? this.key : utf8(typed.key);
    try {
      const lease = found?.lease ? `lease=${encodeURIComponent(found.lease)}` : '';
      /** @type {Record<string, string>} */
      const condition = found ? { 'if-match': `"${found.revision}"` } : { 'if-none-match': '*' };
      const answer = await ask(keyPath(key, lease), {
        method: 'PUT',
        body: this.form.read(typed.value),
        headers: { 'content-type': typed.type, ...condition },
      });
      notice(`${shown(key)} was written at revision ${(await answer.json()).revision}.`);
      this.done(key);
    } catch (error) {
      const isOther = error instanceof Problem && error.code === 'condition_failed';
      const more = found
        ? 'Somebody has changed it meanwhile. Copy what you typed, cancel, and edit it as it is now.'
        : 'There is such a key already.';
      notice(isOther ? `${words(error)} ${more}` : words(error), true);
    }
  }
}
