// @ts-check
/** What every page has: its address, its place, and an end. */

import { Problem } from './api.js';
import { fromBase64, textOf, toBase64, utf8 } from './bytes.js';
import { sleep } from './stream.js';
import { h, patch } from './view.js';

/**
 * @typedef {object} Page
 * @property {HTMLElement} root its place
 * @property {URLSearchParams} params behind the `?` of its address
 * @property {AbortSignal} signal aborted when another page is shown
 * @property {(title: string) => void} entitle
 */

/** The address of a page. @param {string} page @param {Record<string, string | number | undefined>} [params] */
export function to(page, params = {}) {
  const given = Object.entries(params).filter(([, value]) => value !== undefined && value !== '');
  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
  return `#${page}${given.length ? `?${query}` : ''}`;
}

/** Bytes as a parameter of an address. @param {string} name @param {Uint8Array} bytes @returns {Record<string, string>} */
export function withBytes(name, bytes) {
  const text = textOf(bytes);
  return text === null ? { [`${name}64`]: toBase64(bytes) } : { [name]: text };
}

/** @param {URLSearchParams} params @param {string} name */
export function bytesOf(params, name) {
  const encoded = params.get(`${name}64`);
  const text = params.get(name);
  if (encoded !== null) return fromBase64(encoded);
  return text === null ? null : utf8(text);
}

/** Says what is wrong with the page, until it isn't any more. @param {unknown} error */
export function trouble(error) {
  const place = /** @type {HTMLElement} */ (document.getElementById('trouble'));
  document.getElementById('page')?.classList.toggle('old', Boolean(error));
  if (!error) return patch(place);
  const problem = error instanceof Problem ? error : new Problem({ title: 'the console has failed', detail: String(error) });
  const more = problem.retryable ? ' It is tried again; what stands below is old.' : '';
  return patch(place, h('p', { class: 'box bad' }, h('strong', null, problem.title), `: ${problem.detail}${more}`));
}

/**
 * Does something now and every so many milliseconds while the page is shown and looked at. What fails is said and done
 * again.
 * @param {Page} page
 * @param {number} ms
 * @param {() => Promise<void>} work
 */
export async function every(page, ms, work) {
  while (!page.signal.aborted) {
    if (!document.hidden) {
      try {
        await work();
        if (!page.signal.aborted) trouble(null);
      } catch (error) {
        if (page.signal.aborted) return;
        trouble(error);
      }
    }
    await sleep(ms, page.signal);
  }
}

/**
 * The same for each of many, a few at a time.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => Promise<void>} work
 */
export async function each(items, work) {
  const left = [...items];
  const worker = async () => {
    for (let item = left.shift(); item !== undefined; item = left.shift()) await work(item);
  };
  await Promise.all([worker(), worker(), worker()]);
}
