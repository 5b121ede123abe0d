// @ts-check
/** Formats values for display according to their media type. */

import { fromBase64, hex, utf8 } from './bytes.js';
import { RawJson, pretty } from './exact.js';
import { essence } from './formats.js';
import { charsetOf, decode } from './text.js';
import { size } from './ui.js';
import { h } from './view.js';

/** Longer values are truncated in read-only views. */
const SHOWN = 200_000;

/** @typedef {import('./bytes.js').Bytes} Bytes */
/** @typedef {{text: string | null, bytes: Bytes | null, isJson: boolean, encoding?: string, type: string}} Value */

/** @param {string} type */
export function isJson(type) {
  return essence(type) === 'application/json';
}

/** @param {string} type */
function isInteger(type) {
  return essence(type) === 'application/vnd.caucus.integer';
}

/**
 * Extracts the value of a record whose `value` member is `RawJson`.
 * @param {any} record
 * @returns {Value | null} `null` if the record has no value
 */
export function valueOf(record) {
  const type = record.content_type ?? '';
  const ofBytes = (/** @type {Bytes} */ bytes) => ({ text: null, ...decode(bytes, type), bytes, isJson: false, type });
  if (typeof record.value64 === 'string') return ofBytes(fromBase64(record.value64));
  if (!(record.value instanceof RawJson)) return null;
  const { json } = record.value;
  if (isJson(type) || isInteger(type)) return { text: json, bytes: null, isJson: isJson(type), type };
  const text = JSON.parse(json);
  // The server sends all bytes that are valid UTF-8 as a string, whatever their charset.
  return /^(utf-?8)?$/i.test(charsetOf(type) ?? '') ? { text, bytes: null, isJson: false, type } : ofBytes(utf8(text));
}

/** Formats a value as lines for display and diffs. JSON is pretty-printed. @param {Value | null} value @returns {string} */
export function lines(value) {
  if (!value) return '';
  if (value.text === null) return hex(value.bytes ?? utf8(''));
  return value.isJson ? pretty(value.text) : value.text;
}

/** Formats a value on one line, for lists. @param {Value | null} value */
export function brief(value) {
  if (!value) return '';
  if (value.text === null) return `${size(value.bytes?.length)} of binary data`;
  const start = value.text
    .slice(0, 200)
    .replace(/^\ufeff/, '')
    .replace(/[ \t\r\n]+/g, ' ');
  return value.text.length > 200 ? `${start}…` : start;
}

/** @param {Value | null} value */
export function full(value) {
  if (!value) return h('p', { class: 'quiet' }, 'No value.');
  const hasMark = value.text?.startsWith('\ufeff');
  const text = lines(value).slice(hasMark ? 1 : 0);
  const length = value.bytes?.length ?? utf8(value.text ?? '').length;
  return [
    h(
      'p',
      { class: 'quiet' },
      `${value.type || 'no type'}, ${size(length)}`,
      hasMark && ', with a byte-order mark',
      value.encoding && value.encoding !== 'utf-8' && `, ${value.encoding}`,
      value.text === null && h('strong', null, ', not UTF-8: shown as bytes'),
    ),
    h('pre', { tabindex: 0, role: 'region', 'aria-label': 'Value' }, text.slice(0, SHOWN)),
    text.length > SHOWN && h('p', { class: 'quiet' }, `Showing the first ${size(SHOWN)} of ${size(text.length)}.`),
  ];
}
