// @ts-check
/** Converts between the bytes of a file and the text of a textarea, which has no encoding and only one line ending. */

import { Problem } from './api.js';
import { fromBase64, toBase64, utf8 } from './bytes.js';
import { diff } from './diff.js';

const BOM = '\ufeff';
const UTF16_MARKS = new Map([
  ['255,254', 'utf-16le'],
  ['254,255', 'utf-16be'],
]);

/** @typedef {import('./bytes.js').Bytes} Bytes */
/**
 * @typedef {object} Editable
 * @property {string} text the initial text of the textarea
 * @property {(typed: string, type?: string) => Bytes} read converts the edited text to bytes, in the charset that `type` declares
 * @property {string[]} kept the properties of the bytes that the textarea does not show, and that `read` restores
 * @property {boolean} isBase64
 */

/**
 * Returns the charset that a type declares. The server requires UTF-8 for `text/plain` and `application/json`, whatever their
 * parameters say.
 * @param {string} type
 */
export function charsetOf(type) {
  return /^(text\/plain|application\/json)\s*;/i.test(type) ? 'utf-8' : /;\s*charset="?([^";\s]+)/i.exec(type)?.[1];
}

/**
 * Decodes a value in its declared charset, or else by its byte-order mark, or else as UTF-8. Returns `null` if it is not text.
 * @param {Uint8Array} bytes
 * @param {string} type
 */
export function decode(bytes, type) {
  const declared = charsetOf(type);
  const marked = UTF16_MARKS.get(bytes.subarray(0, 2).join());
  // The name `utf-16` leaves the byte order to the mark.
  const label = declared?.toLowerCase() === 'utf-16' ? (marked ?? declared) : (declared ?? marked);
  try {
    const decoder = new TextDecoder(label, { fatal: true, ignoreBOM: true });
    return { text: decoder.decode(bytes), encoding: decoder.encoding };
  } catch {
    return null;
  }
}

/**
 * Chooses a representation of the bytes that survives a round trip through a textarea. The fallback is base64.
 * @param {Bytes} bytes
 * @returns {Editable}
 */
export function editable(bytes, type = '') {
  const decoded = decode(bytes, type);
  if (!decoded || /\r(?!\n)/.test(decoded.text) || !isRestorable(decoded, bytes)) {
    return { text: toBase64(bytes), read: readBase64, kept: [], isBase64: true };
  }
  const mark = decoded.text.startsWith(BOM) ? BOM : '';
  const text = decoded.text.slice(mark.length).replaceAll('\r\n', '\n');
  /** @type {string[]} */
  const endings = decoded.text.match(/\r?\n/g) ?? [];
  const kept = [
    decoded.encoding !== 'utf-8' && `the ${decoded.encoding} encoding`,
    mark && 'the byte-order mark',
    endings.includes('\r\n') && `the ${endings.includes('\n') ? 'mixed' : 'CRLF'} line endings`,
  ];
  const read = (/** @type {string} */ typed, newType = type) => {
    const restored = mark + withEndings(text, endings, typed.replaceAll('\r\n', '\n'));
    // A type without a charset denotes UTF-8.
    return encode(restored, charsetOf(newType) ?? 'utf-8');
  };
  return { text, read, kept: kept.flatMap((name) => name || []), isBase64: false };
}

/**
 * Gives each unchanged line its original ending. A new line gets the ending of the original line before it.
 * @param {string} original
 * @param {string[]} endings
 * @param {string} edited
 */
function withEndings(original, endings, edited) {
  let [at, ending] = [0, endings[0] ?? '\n'];
  const parts = [];
  for (const { kind, text } of diff(original, edited)) {
    if (kind !== '+') ending = endings[at++] ?? ending;
    if (kind !== '-') parts.push(text, ending);
  }
  return parts.slice(0, -1).join('');
}

/** Whether `encode` yields the original bytes. @param {{text: string, encoding: string}} decoded @param {Bytes} bytes */
function isRestorable({ text, encoding }, bytes) {
  if (encoding === 'utf-8') return true;
  const table = singleBytes(encoding);
  return text.length === bytes.length && bytes.every((byte, at) => table.get(text[at]) === byte);
}

/** Returns the characters that have one byte in an encoding, with that byte. @param {string} encoding */
function singleBytes(encoding) {
  const decoder = new TextDecoder(encoding);
  const table = new Map(Array.from({ length: 256 }, (_, byte) => [decoder.decode(Uint8Array.of(byte)), byte]));
  table.delete('\ufffd');
  return table;
}

/**
 * Browsers encode only UTF-8, so other charsets are limited to their single bytes.
 * @param {string} text
 * @param {string} charset
 * @returns {Bytes}
 */
function encode(text, charset) {
  const title = `the text cannot be encoded as ${charset}`;
  const encoding = decode(new Uint8Array(), `text/any; charset=${charset}`)?.encoding;
  if (!encoding) throw new Problem({ title, detail: 'the charset is unknown; use UTF-8' });
  if (encoding === 'utf-8') return utf8(text);
  const table = singleBytes(encoding);
  return Uint8Array.from(text, (character) => {
    const byte = table.get(character);
    if (byte !== undefined) return byte;
    const line = text.slice(0, text.indexOf(character)).split('\n').length;
    const escape = character.split('').map((unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`);
    const detail = `line ${line} contains "${character}", which a properties file can express as ${escape.join('')}`;
    throw new Problem({ title, detail });
  });
}

/** @param {string} typed */
function readBase64(typed) {
  try {
    return fromBase64(typed.replace(/\s/g, ''));
  } catch {
    throw new Problem({ title: 'invalid value', detail: 'the text is not base64' });
  }
}
