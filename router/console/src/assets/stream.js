// @ts-check
/**
 * Resumable streams of server-sent events. The browser's `EventSource` does not report why a request was rejected, and would
 * retry forever.
 */

import { Problem, problemOf, reach } from './api.js';

/** The idle timeout of a stream. The server sends a keepalive every 15 s. */
const SILENCE = 40_000;
const PAUSE_MIN = 500;
const PAUSE_MAX = 8_000;

/** @typedef {'connecting' | 'live' | 'polling' | 'broken' | 'ended'} State */
/** @typedef {{event: string, id: string, data: string}} Message */

/**
 * @typedef {object} Listener
 * @property {(message: Message) => void} message
 * @property {(state: State, problem?: Problem) => void} state
 * @property {() => void} [missed] called when missed events were compacted; the listener must reload its data
 */

/**
 * Follows a stream, reconnecting as needed, until the signal is aborted.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {Listener} listener
 */
export async function follow(path, signal, listener) {
  let last = '';
  let pause = PAUSE_MIN;
  listener.state('connecting');
  while (!signal.aborted) {
    let received = 0;
    try {
      const end = await once(
        path,
        signal,
        last,
        (message) => {
          if (message.id) last = message.id;
          received += 1;
          // Even a stream that fails at once starts with its position.
          if (message.event || received > 1) pause = PAUSE_MIN;
          if (message.event) listener.message(message);
        },
        (revision) => {
          last ||= revision;
          listener.state('live');
        },
      );
      if (end?.code === 'compacted') {
        last = '';
        listener.missed?.();
      } else if (end?.code === 'lagging' && end.resume) {
        last = String(end.resume - 1);
      } else if (end && !end.retryable && end.code !== 'not_signed_in') {
        return listener.state('ended', new Problem(end));
      }
      if (!signal.aborted) listener.state('broken');
    } catch (error) {
      if (signal.aborted) return undefined;
      const problem = error instanceof Problem ? error : undefined;
      if (problem?.code === 'compacted') {
        last = '';
        listener.missed?.();
      } else if (problem && !problem.retryable && problem.status < 500) {
        return listener.state('ended', problem);
      }
      listener.state('broken', problem);
    }
    await sleep(pause * (1 - Math.random() / 2), signal);
    pause = Math.min(2 * pause, PAUSE_MAX);
  }
  return undefined;
}

/**
 * Reads one connection. Returns the server's `end` event, if it sent one.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {string} last
 * @param {(message: Message) => void} onMessage
 * @param {(revision: string) => void} onOpen
 * @returns {Promise<any>}
 */
async function once(path, signal, last, onMessage, onOpen) {
  const silent = new AbortController();
  let timer = setTimeout(() => silent.abort(), SILENCE);
  try {
    /** @type {Record<string, string>} */
    const headers = { accept: 'text/event-stream' };
    if (last) headers['last-event-id'] = last;
    const init = () => ({ headers, signal: AbortSignal.any([signal, silent.signal]) });
    const response = await reach(path, init, signal);
    if (!response.ok || !response.body) throw await problemOf(response);
    onOpen(response.headers.get('caucus-revision') ?? '');
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = '';
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return null;
      clearTimeout(timer);
      timer = setTimeout(() => silent.abort(), SILENCE);
      const parts = (rest + value).split('\n\n');
      rest = parts.pop() ?? '';
      for (const part of parts) {
        const message = messageOf(part);
        if (message.event === 'end') return JSON.parse(message.data);
        onMessage(message);
      }
    }
  } finally {
    clearTimeout(timer);
    silent.abort();
  }
}

/** @param {string} part @returns {Message} */
function messageOf(part) {
  const message = { event: '', id: '', data: '' };
  for (const line of part.split('\n')) {
    const [, name, value] = /^(event|id|data): ?(.*)$/s.exec(line) ?? [];
    if (name === 'event' || name === 'id' || name === 'data') message[name] = value;
  }
  return message;
}

/** @param {number} ms @param {AbortSignal} signal @returns {Promise<void>} */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const timer = setTimeout(done, ms);
    function done() {
      clearTimeout(timer);
      signal.removeEventListener('abort', done);
      resolve();
    }
    signal.addEventListener('abort', done);
    if (signal.aborted) done();
  });
}
