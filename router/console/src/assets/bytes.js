// @ts-check
/** Lossless conversions between bytes (keys and values) and text. */

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

const SHOWN_HEX = 4096;

/** @param {string} text @returns {Bytes} */
export function utf8(text) {
  return new TextEncoder().encode(text);
}

/** Decodes bytes as UTF-8. Returns `null` if they are invalid. @param {Uint8Array} bytes */
export function textOf(bytes) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

/** @param {string} encoded @returns {Bytes} */
export function fromBase64(encoded) {
  return Uint8Array.from(atob(encoded), (c) => c.charCodeAt(0));
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  let binary = '';
  for (let at = 0; at < bytes.length; at += 8192) {
    binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  }
  return btoa(binary);
}

/** Percent-encodes bytes for a query or a path. @param {Uint8Array} bytes */
export function percent(bytes) {
  const text = textOf(bytes);
  if (text !== null) return encodeURIComponent(text);
  return Array.from(bytes, (byte) => `%${byte.toString(16).padStart(2, '0')}`).join('');
}

/** Formats bytes for display: as text if they are UTF-8, otherwise with escapes. @param {Uint8Array} bytes */
export function shown(bytes) {
  const text = textOf(bytes);
  if (text !== null) return text;
  const escaped = (/** @type {number} */ byte) => `\\x${byte.toString(16).padStart(2, '0')}`;
  return Array.from(bytes, (byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : escaped(byte))).join('');
}

/** Returns a hex dump with 16 bytes per line and an ASCII column. @param {Uint8Array} bytes */
export function hex(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, SHOWN_HEX); at += 16) {
    const row = [...bytes.subarray(at, at + 16)];
    const digits = row.map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
    const letters = row.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${at.toString(16).padStart(6, '0')}  ${digits.padEnd(47)}  ${letters}`);
  }
  if (bytes.length > SHOWN_HEX) lines.push(`… ${bytes.length - SHOWN_HEX} more bytes`);
  return lines.join('\n');
}

/**
 * Returns the bytes of a message's field `name`, or of its base64 form `name64`.
 * @param {any} object
 * @param {string} name
 * @returns {Bytes}
 */
export function field(object, name) {
  const encoded = object[`${name}64`];
  return typeof encoded === 'string' ? fromBase64(encoded) : utf8(object[name] ?? '');
}
