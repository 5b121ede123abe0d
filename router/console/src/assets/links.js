// @ts-check
/** Links to keys and directories. A key that the user may not read is plain text. */

import { shown } from './bytes.js';
import { to, withBytes } from './page.js';
import { permissions } from './session.js';
import { h } from './view.js';

/** @typedef {import('./bytes.js').Bytes} Bytes */

/** @param {Bytes} key */
export function keyLink(key) {
  return permissions.canRead(key) ? h('a', { href: to('keys', withBytes('key', key)) }, shown(key)) : shown(key);
}

/** @param {Bytes} prefix */
export function directoryLink(prefix) {
  const label = shown(prefix) || '(top level)';
  return permissions.readable(prefix).length > 0 ? h('a', { href: to('keys', withBytes('dir', prefix)) }, label) : label;
}
