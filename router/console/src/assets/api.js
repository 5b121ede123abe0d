// @ts-check
/** Requests to the node that this page came from: the public API and nothing else. */

import { percent, textOf, toBase64 } from './bytes.js';
import { read } from './exact.js';
import { signedIn } from './session.js';

/** The longest that a request may take, in milliseconds: the API's own limit and a little more. */
const TIMEOUT = 65_000;

/** A request that failed, with the API's own words. */
export class Problem extends Error {
  /** @param {{title?: string, detail?: string, code?: string, status?: number, retryable?: boolean, outcome?: string}} told */
  constructor(told) {
    super(told.detail ?? told.title ?? 'it failed');
    this.title = told.title ?? 'the request failed';
    this.detail = told.detail ?? '';
    this.code = told.code ?? '';
    this.status = told.status ?? 0;
    this.retryable = told.retryable ?? false;
    this.outcome = told.outcome ?? '';
  }
}

/**
 * @typedef {object} Options
 * @property {string} [method]
 * @property {BodyInit} [body]
 * @property {any} [json] a body that is made of this
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 */

/**
 * Asks, and gives the answer if it is a good one.
 * @param {string} path
 * @param {Options} [options]
 * @returns {Promise<Response>}
 */
export async function ask(path, options = {}) {
  const { json, signal, headers, ...rest } = options;
  const make = () => {
    const limit = AbortSignal.timeout(TIMEOUT);
    const init = { ...rest, headers: { ...headers }, signal: signal ? AbortSignal.any([signal, limit]) : limit };
    if (json !== undefined) {
      init.body = JSON.stringify(json);
      init.headers['content-type'] = 'application/json';
    }
    return init;
  };
  const answer = await reach(path, make, signal);
  if (!answer.ok) throw await problemOf(answer);
  return answer;
}

/** Asks; once more, if somebody had to sign in first. @param {string} path @param {() => RequestInit} make @param {AbortSignal} [signal] */
export async function reach(path, make, signal) {
  const answer = await send(path, make(), signal);
  return answer.status === 401 && (await signedIn()) ? send(path, make(), signal) : answer;
}

/** @param {string} path @param {RequestInit} init @param {AbortSignal} [signal] */
async function send(path, init, signal) {
  try {
    return await fetch(path, { cache: 'no-store', ...init });
  } catch (error) {
    if (signal?.aborted) throw error;
    const isChange = (init.method ?? 'GET') !== 'GET';
    const detail = isChange ? 'it may have done what was asked, or not: look before you repeat it' : 'is it running?';
    throw new Problem({ title: 'no answer from this node', detail, retryable: true });
  }
}

/** @param {Response} answer */
export async function problemOf(answer) {
  const text = await answer.text().catch(() => '');
  try {
    return new Problem(JSON.parse(text));
  } catch {
    return new Problem({ title: `HTTP ${answer.status}`, detail: text.slice(0, 300), status: answer.status });
  }
}

/** @param {string} path @param {AbortSignal} [signal] @returns {Promise<any>} */
export async function get(path, signal) {
  return (await ask(path, { signal })).json();
}

/**
 * The same, with the members of these names as they were written.
 * @param {string} path
 * @param {string[]} names
 * @param {AbortSignal} [signal]
 */
export async function getExact(path, names, signal) {
  return read(await (await ask(path, { signal })).text(), names);
}

/**
 * Changes something; the answer, if it says anything.
 * @param {string} method
 * @param {string} path
 * @param {any} [json]
 * @returns {Promise<any>}
 */
export async function change(method, path, json) {
  const text = await (await ask(path, { method, json })).text();
  return text ? JSON.parse(text) : null;
}

/**
 * The path of one key. Its bytes go in a parameter: browsers take `..` in a path for a way up.
 * @param {Uint8Array} key
 * @param {string} [more] further parameters
 */
export function keyPath(key, more) {
  return `/v1/kv?key64=${encodeURIComponent(toBase64(key))}${more ? `&${more}` : ''}`;
}

/** A name as a segment of a path. @param {string} name */
export function segment(name) {
  if (name === '.' || name === '..') {
    const detail = `browsers take "${name}" in an address for a way up; the command line can ask for it`;
    throw new Problem({ title: 'not from here', detail });
  }
  return encodeURIComponent(name);
}

/** A path of configuration. @param {string} path */
export function configPath(path) {
  return `/v1/config/${path.split('/').map(segment).join('/')}`;
}

/** A word as a shell takes it. @param {string} word */
export function quoted(word) {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/** `curl` for a path of the API. @param {string} path @param {string} [options] */
export function curl(path, options) {
  return `curl ${options ? `${options} ` : ''}${quoted(location.origin + path)}`;
}

/** The argument of a command that names a key; `null` if it can't be written as text. @param {Uint8Array} key */
export function keyWord(key) {
  const text = textOf(key);
  return text === null ? null : quoted(text);
}

/** The end of the range that has only this key, for a query. @param {Uint8Array} key */
export function only(key) {
  return `start=${percent(key)}&end=${percent(new Uint8Array([...key, 0]))}&limit=1`;
}
