// @ts-check
/** Parts that pages are made of: questions, notices, tables, hints. */

import { Problem } from './api.js';
import { h } from './view.js';

const NOTICE_MS = 8_000;
const NOTICES = 3;
/** Rows of a table that are drawn at a time. */
const ROWS = 25;

/** @typedef {import('./view.js').Child} Child */

/** Tells what came of something. @param {string} text @param {boolean} [isBad] */
export function notice(text, isBad = false) {
  const place = /** @type {HTMLElement} */ (document.getElementById('notices'));
  const remove = () => box.remove();
  const close = h('button', { type: 'button', class: 'plain', 'aria-label': 'Dismiss', onclick: remove }, '×');
  const box = h(
    'div',
    { class: `box ${isBad ? 'bad' : 'good'}`, role: isBad ? 'alert' : undefined },
    h('span', null, text),
    close,
  );
  place.append(box);
  while (place.children.length > NOTICES) place.firstElementChild?.remove();
  // What went wrong stays until it is read.
  if (!isBad) setTimeout(remove, NOTICE_MS);
}

/** The API's words about a failure. @param {unknown} error */
export function words(error) {
  if (!(error instanceof Problem)) return String(error);
  const unknown = error.outcome === 'unknown' ? ' It may have happened: look before you repeat it.' : '';
  const title = error.detail.startsWith(error.title) ? '' : `${error.title}: `;
  return `${title}${error.detail}${error.code ? ` (${error.code})` : ''}${unknown}`;
}

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {Child} [text]
 * @property {string} yes the word on the button
 * @property {boolean} [isDanger]
 */

/** Asks before something is changed. @param {Question} question @returns {Promise<boolean>} */
export function confirmed({ title, text, yes, isDanger }) {
  return new Promise((resolve) => {
    const answer = (/** @type {string} */ word) => () => dialog.close(word);
    const dialog = h(
      'dialog',
      { 'aria-labelledby': 'question' },
      h('h2', { id: 'question' }, title),
      h('div', null, text),
      h(
        'div',
        { class: 'row end' },
        h('button', { type: 'button', autofocus: true, onclick: answer('') }, 'Cancel'),
        h('button', { type: 'button', class: isDanger ? 'danger' : 'main', onclick: answer('yes') }, yes),
      ),
    );
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === 'yes');
    };
    document.body.append(dialog);
    dialog.showModal();
  });
}

/**
 * Asks, does it, and says what came of it. Whether it was done.
 * @param {Question | null} question
 * @param {() => Promise<string | void>} work gives the words about what it did, if that can't be seen
 */
export async function act(question, work) {
  if (question && !(await confirmed(question))) return false;
  try {
    const done = await work();
    if (done) notice(done);
    return true;
  } catch (error) {
    notice(words(error), true);
    return false;
  }
}

/** How to get the same without a browser. @param {...string} commands */
export function same(...commands) {
  return h(
    'p',
    { class: 'same' },
    'The same in a terminal: ',
    commands.map((command, at) => [at ? ' or ' : '', h('code', null, command)]),
  );
}

/**
 * @typedef {object} Column
 * @property {string} head
 * @property {(row: any) => Child} cell
 * @property {boolean} [isNumber]
 */

/**
 * A table; on narrow screens each row is a card.
 * @param {string} caption
 * @param {Column[]} columns
 * @param {any[]} rows
 * @param {(row: any) => string | number} key
 * @param {string} [none] instead of a table without rows
 */
export function table(caption, columns, rows, key, none) {
  if (rows.length === 0) return h('p', { class: 'quiet' }, none ?? 'None.');
  const heads = columns.map((column) =>
    h('th', { scope: 'col', role: 'columnheader', class: column.isNumber && 'number' }, column.head),
  );
  const line = (/** @type {any} */ row) =>
    h(
      'tr',
      { key: key(row), role: 'row' },
      columns.map((column) =>
        h(
          'td',
          { role: 'cell', 'data-head': column.head, class: column.isNumber && 'number' },
          h('div', null, column.cell(row)),
        ),
      ),
    );
  return h(
    'div',
    { class: 'scroll' },
    h(
      'table',
      { role: 'table' },
      h('caption', null, caption),
      h('thead', { role: 'rowgroup' }, h('tr', { role: 'row' }, heads)),
      h('tbody', { role: 'rowgroup' }, rows.map(line)),
    ),
  );
}

/** Shows long lists in parts, and finds rows in them. */
export class Pager {
  /** @param {() => void} draw @param {(row: any) => string} text what is searched */
  constructor(draw, text) {
    this.draw = draw;
    this.text = text;
    this.at = 0;
    this.wanted = '';
  }

  /** The rows to draw, and what chooses them. @param {any[]} all @param {string} label @returns {[any[], Child]} */
  of(all, label) {
    const wanted = this.wanted.toLowerCase();
    const found = wanted ? all.filter((row) => this.text(row).toLowerCase().includes(wanted)) : all;
    const pages = Math.max(1, Math.ceil(found.length / ROWS));
    this.at = Math.min(this.at, pages - 1);
    const first = this.at * ROWS;
    if (all.length <= ROWS) return [all, null];
    const go = (/** @type {number} */ by) => () => {
      this.at += by;
      this.draw();
    };
    const search = (/** @type {Event} */ event) => {
      this.wanted = /** @type {HTMLInputElement} */ (event.target).value;
      this.at = 0;
      this.draw();
    };
    const controls = h(
      'div',
      { class: 'row' },
      h('label', null, `Find ${label} `, h('input', { type: 'search', oninput: search })),
      h('button', { type: 'button', disabled: this.at === 0, onclick: go(-1) }, 'Back'),
      h(
        'span',
        { role: 'status' },
        `${found.length ? first + 1 : 0}–${Math.min(first + ROWS, found.length)} of ${found.length}`,
      ),
      h('button', { type: 'button', disabled: this.at >= pages - 1, onclick: go(1) }, 'Next'),
    );
    return [found.slice(first, first + ROWS), controls];
  }
}

/** A word with a colour; the word says it all. @param {string} word @param {'good' | 'warn' | 'bad' | ''} [kind] */
export function badge(word, kind = '') {
  return h('span', { class: `badge ${kind}` }, word);
}

/** The state of a stream. @param {import('./stream.js').State} state @param {Problem} [problem] */
export function streamState(state, problem) {
  /** @type {Record<string, [string, 'good' | 'warn' | 'bad' | '']>} */
  const states = {
    connecting: ['connecting', ''],
    live: ['live', 'good'],
    broken: ['broken, connecting again', 'warn'],
    ended: ['ended', 'bad'],
  };
  return h('span', { role: 'status' }, badge(...states[state]), problem ? ` ${words(problem)}` : null);
}

/** @param {number | null | undefined} bytes */
export function size(bytes) {
  if (bytes === null || bytes === undefined) return '–';
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let at = 0;
  let left = bytes;
  for (; left >= 1024 && at < units.length - 1; at += 1) left /= 1024;
  return `${at && left < 100 ? left.toFixed(1) : Math.round(left)} ${units[at]}`;
}

/** @param {number} part */
export function percentage(part) {
  return `${(100 * part).toFixed(1)}%`;
}

/** @param {number} ms */
export function moment(ms) {
  return new Date(ms).toLocaleString();
}

/** A field of a form with its label. @param {string} label @param {any} control @param {string} [hint] */
export function labelled(label, control, hint) {
  return h('label', { class: 'field' }, h('span', null, label), control, hint ? h('small', null, hint) : null);
}

/** The fields of a form that was sent, by name. @param {SubmitEvent} event @returns {Record<string, string>} */
export function sent(event) {
  event.preventDefault();
  const fields = new FormData(/** @type {HTMLFormElement} */ (event.target));
  return Object.fromEntries([...fields].map(([name, value]) => [name, String(value)]));
}
