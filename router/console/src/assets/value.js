// @ts-check
/** Values as people read them, by their media type. */

import { fromBase64, hex, textOf, utf8 } from './bytes.js';
import { Written, pretty } from './exact.js';
import { size } from './ui.js';
import { h } from './view.js';

/** Longer values are cut where they are only looked at. */
const SHOWN = 200_000;

/** @typedef {import('./bytes.js').Bytes} Bytes */
/** @typedef {{text: string | null, bytes: Bytes | null, isJson: boolean, type: string}} Value */

/** @param {string} type */
export function isJson(type) {
  return type.split(';')[0].trim().toLowerCase() === 'application/json';
}

/** @param {string} type */
function isInteger(type) {
  return type.split(';')[0].trim().toLowerCase() === 'application/vnd.caucus.integer';
}

/**
 * The value of a record, whose `value` is `Written`.
 * @param {any} record
 * @returns {Value | null} `null`: it has none
 */
export function valueOf(record) {
  const type = record.content_type ?? '';
  if (typeof record.value64 === 'string') {
    const bytes = fromBase64(record.value64);
    return { text: textOf(bytes), bytes, isJson: false, type };
  }
  if (!(record.value instanceof Written)) return null;
  const { json } = record.value;
  if (isJson(type) || isInteger(type)) return { text: json, bytes: null, isJson: isJson(type), type };
  return { text: JSON.parse(json), bytes: null, isJson: false, type };
}

/** With a line for each part of JSON, so that it can be read and compared. @param {Value | null} value @returns {string} */
export function lines(value) {
  if (!value) return '';
  if (value.text === null) return hex(value.bytes ?? utf8(''));
  return value.isJson ? pretty(value.text) : value.text;
}

/** On one line, for lists. @param {Value | null} value */
export function brief(value) {
  if (!value) return '';
  if (value.text === null) return `${size(value.bytes?.length)} that aren’t UTF-8`;
  const start = value.text.slice(0, 200).replace(/\s+/g, ' ');
  return value.text.length > 200 ? `${start}…` : start;
}

/** @param {Value | null} value */
export function full(value) {
  if (!value) return h('p', { class: 'quiet' }, 'No value.');
  const text = lines(value);
  const length = value.bytes?.length ?? utf8(value.text ?? '').length;
  return [
    h(
      'p',
      { class: 'quiet' },
      `${value.type || 'no type'}, ${size(length)}`,
      value.text === null && h('strong', null, ', not UTF-8: shown as bytes'),
    ),
    h('pre', { tabindex: 0, role: 'region', 'aria-label': 'Value' }, text.slice(0, SHOWN)),
    text.length > SHOWN && h('p', { class: 'quiet' }, `The first ${size(SHOWN)} of ${size(text.length)}.`),
  ];
}
