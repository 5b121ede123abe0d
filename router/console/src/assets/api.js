// @ts-check
/** Requests to the node that served this page. The console uses only the public API. */

import { percent, textOf, toBase64, utf8 } from './bytes.js';
import { escaped } from './escapes.js';
import { read } from './exact.js';
import { refreshSession, signedIn } from './session.js';

/** The request timeout in milliseconds: slightly longer than the API's own limit. */
const TIMEOUT = 65_000;

/** A failed request, with the problem details that the API returned. */
export class Problem extends Error {
  /**
   * @param {{title?: string, detail?: string, code?: string, status?: number, retryable?: boolean, outcome?: string,
   *   violations?: any[]}} body
   */
  constructor(body) {
    super(body.detail ?? body.title ?? 'the request failed');
    this.title = body.title ?? 'the request failed';
    this.detail = body.detail ?? '';
    this.code = body.code ?? '';
    this.status = body.status ?? 0;
    this.retryable = body.retryable ?? false;
    this.outcome = body.outcome ?? '';
    this.violations = body.violations ?? [];
  }
}

/**
 * @typedef {object} Options
 * @property {string} [method]
 * @property {BodyInit} [body]
 * @property {any} [json] a value to send as the JSON body
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 */

/**
 * Sends a request and returns the response. Throws a `Problem` unless the status is 2xx.
 * @param {string} path
 * @param {Options} [options]
 * @returns {Promise<Response>}
 */
export async function request(path, options = {}) {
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
  const response = await reach(path, make, signal);
  if (response.ok) return response;
  const problem = await problemOf(response);
  // A proxy reports no outcome, and may have forwarded the request.
  if ((options.method ?? 'GET') !== 'GET' && response.status >= 500) problem.outcome ||= 'unknown';
  throw problem;
}

/**
 * Sends a request, and retries it once after a 401 if the user signs in.
 * @param {string} path
 * @param {() => RequestInit} make
 * @param {AbortSignal} [signal]
 */
export async function reach(path, make, signal) {
  const response = await send(path, make(), signal);
  // The user's roles may have changed.
  if (response.status === 403) await refreshSession();
  return response.status === 401 && (await signedIn()) ? send(path, make(), signal) : response;
}

/** @param {string} path @param {RequestInit} init @param {AbortSignal} [signal] */
async function send(path, init, signal) {
  try {
    return await fetch(path, { cache: 'no-store', ...init });
  } catch (error) {
    if (signal?.aborted) throw error;
    const isChange = (init.method ?? 'GET') !== 'GET';
    const detail = isChange ? 'the change may have been applied; check before retrying' : 'check that the node is running';
    throw new Problem({ title: 'no response from this node', detail, retryable: true });
  }
}

/** @param {Response} response */
export async function problemOf(response) {
  const text = await response.text().catch(() => '');
  try {
    return new Problem({ title: `HTTP ${response.status}`, ...JSON.parse(text), status: response.status });
  } catch {
    const detail = text.slice(0, 300) || response.statusText;
    return new Problem({ title: `HTTP ${response.status}`, detail, status: response.status });
  }
}

/** @param {string} path @param {AbortSignal} [signal] @returns {Promise<any>} */
export async function get(path, signal) {
  return (await request(path, { signal })).json();
}

/**
 * Like `get`, but keeps the members with the given names as raw JSON text.
 * @param {string} path
 * @param {string[]} names
 * @param {AbortSignal} [signal]
 */
export async function getExact(path, names, signal) {
  return read(await (await request(path, { signal })).text(), names);
}

/**
 * Sends a mutating request. Returns the parsed response body, or `null` if it is empty.
 * @param {string} method
 * @param {string} path
 * @param {any} [json]
 * @returns {Promise<any>}
 */
export async function change(method, path, json) {
  const text = await (await request(path, { method, json })).text();
  return text ? JSON.parse(text) : null;
}

/**
 * Returns the API path of a key. The key goes in a query parameter, because browsers normalize `..` in a path.
 * @param {Uint8Array} key
 * @param {string} [more] further parameters
 */
export function keyPath(key, more) {
  return `/v1/kv?key64=${encodeURIComponent(toBase64(key))}${more ? `&${more}` : ''}`;
}

/** Encodes a name as a path segment. @param {string} name */
export function segment(name) {
  if (name === '.' || name === '..') {
    const detail = `browsers normalize "${name}" in a URL; use the command line instead`;
    throw new Problem({ title: 'not supported in the console', detail });
  }
  return encodeURIComponent(name);
}

/** Returns the API path of a configuration entry. @param {string} path */
export function configPath(path) {
  return `/v1/config/${path.split('/').map(segment).join('/')}`;
}

/** Quotes a word for a shell. @param {string} word */
function quoted(word) {
  // A copy of the displayed escapes would name another key.
  if (escaped(word) !== word) {
    const spelled = (/** @type {string} */ run) => Array.from(utf8(run), (byte) => `\\x${byte.toString(16).padStart(2, '0')}`);
    return `$'${word.replace(/[^ -~]+|['\\]/g, (run) => spelled(run).join(''))}'`;
  }
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/** Returns the `curl` command for an API path. @param {string} path @param {string} [options] */
export function curl(path, options) {
  return `curl ${options ? `${options} ` : ''}${quoted(location.origin + path)}`;
}

/**
 * A template tag for a command, which quotes each value. Returns `null` if a value cannot be an argument, or if the command
 * would read it as an option.
 * @param {TemplateStringsArray} parts
 * @param {...(string | number | Uint8Array)} values
 */
export function command(parts, ...values) {
  let line = parts[0];
  for (const [at, value] of values.entries()) {
    const text = value instanceof Uint8Array ? textOf(value) : String(value);
    if (text === null || text.startsWith('-') || text.includes('\0')) return null;
    line += quoted(text) + parts[at + 1];
  }
  return line;
}

/** Returns the query parameters of a range that contains only this key. @param {Uint8Array} key */
export function only(key) {
  return `start=${percent(key)}&end=${percent(new Uint8Array([...key, 0]))}&limit=1`;
}
