// @ts-check
/** Listings of the keys that the user may read. The server rejects a listing whose range includes any other key. */

import { get } from './api.js';
import { fromBase64, percent, shown, textOf, utf8 } from './bytes.js';
import { recipeDirectory } from './permissions.js';
import { permissions } from './session.js';

/** The maximum number of requests for one page of a directory. */
const REQUESTS_MAX = 20;
const SLASH = 47;

/** @typedef {import('./bytes.js').Bytes} Bytes */
/** @typedef {{folders: Bytes[], items: any[], cursor: string}} Listing */

/** @param {Bytes} prefix @param {import('./permissions.js').Range} range @param {number} limit */
function listingPath(prefix, { start, end }, limit) {
  return `/v1/kv?prefix=${percent(prefix)}&start=${percent(start)}&end=${percent(end)}&delimiter=/&keys_only&limit=${limit}`;
}

/**
 * Lists one page of a directory. A subdirectory on which the user has a permission is listed even if it is empty.
 * @param {Bytes} prefix
 * @param {string} cursor empty, or the index of a readable range and the server's cursor in it, joined by a dot
 * @param {number} limit
 * @param {AbortSignal} signal
 * @returns {Promise<Listing>}
 */
export async function listDirectory(prefix, cursor, limit, signal) {
  const ranges = permissions.readable(prefix);
  const [first, resume = ''] = cursor.split('.');
  let [index, position, requests] = [Math.abs(parseInt(first)) || 0, resume, 0];
  /** @type {Map<string, Bytes>} */
  const folders = new Map();
  const addFolder = (/** @type {Bytes} */ folder) => folders.set(percent(folder), folder);
  const items = [];
  while (index < ranges.length && folders.size + items.length < limit && requests < REQUESTS_MAX) {
    const range = ranges[index];
    if (range.directory.length > prefix.length) {
      addFolder(range.directory.slice(0, range.directory.indexOf(SLASH, prefix.length) + 1));
      position = '';
    } else {
      const path = listingPath(prefix, range, limit - folders.size - items.length);
      const page = await get(path + (position && `&cursor=${encodeURIComponent(position)}`), signal);
      [...page.prefixes.map(utf8), ...(page.prefixes64 ?? []).map(fromBase64)].forEach(addFolder);
      items.push(...page.items);
      position = page.cursor ?? '';
      requests += 1;
    }
    if (!position) index += 1;
  }
  return { folders: [...folders.values()], items, cursor: index < ranges.length ? `${index}.${position}` : '' };
}

/**
 * Lists one page of the names of a recipe's objects that the user may read.
 * @param {string} recipe
 * @param {string} cursor
 * @param {number} limit
 * @param {AbortSignal} signal
 */
export async function listNames(recipe, cursor, limit, signal) {
  const prefix = recipeDirectory(recipe);
  const page = await listDirectory(prefix, cursor, limit, signal);
  const readable = page.folders.filter((folder) => textOf(folder) !== null && permissions.canReadAll(folder));
  const names = readable.map((folder) => shown(folder.slice(prefix.length, -1)).replace(/%2[5F]/g, decodeURIComponent));
  return { names, cursor: page.cursor };
}
