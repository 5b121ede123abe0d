// @ts-check
/** Keeps the listing of a directory current, at a bounded cost for the browser and the node. */

import { percent } from './bytes.js';
import { showError } from './page.js';
import { permissions } from './session.js';
import { follow, sleep } from './stream.js';

/** The minimum time between two reloads. */
const GATHER_MS = 300;
/** The pause after a reload, as a multiple of its duration. */
const PAUSE_FACTOR = 4;
/** A watch that delivers more characters than this between two reloads costs more than polling. */
const BURST_MAX = 64 << 10;
const POLL_MS = 2_000;
/** The number of polls before the watch is tried again. */
const POLLS = 15;

/**
 * Calls `reload` after changes under a prefix, until the signal is aborted. Reloads never overlap. Polling replaces the watch
 * if the prefix is busy, or if the user may read only a part of it.
 * @param {import('./bytes.js').Bytes} prefix
 * @param {AbortSignal} signal
 * @param {() => Promise<void>} reload
 * @param {import('./stream.js').Listener['state']} onState
 */
export async function keepCurrent(prefix, signal, reload, onState) {
  const pending = { isStale: false, received: 0 };
  void reloadWhenStale(pending, signal, reload);
  while (!signal.aborted) {
    if (permissions.canReadAll(prefix)) await watchUntilBusy(prefix, signal, pending, onState);
    onState('polling');
    for (let poll = 0; poll < POLLS && !signal.aborted; poll += 1) {
      await sleep(POLL_MS, signal);
      pending.isStale = true;
    }
  }
}

/** @typedef {{isStale: boolean, received: number}} Pending the changes since the last reload */

/**
 * @param {Uint8Array} prefix
 * @param {AbortSignal} signal
 * @param {Pending} pending
 * @param {import('./stream.js').Listener['state']} onState
 */
function watchUntilBusy(prefix, signal, pending, onState) {
  const busy = new AbortController();
  return follow(`/v1/watch?prefix=${percent(prefix)}&keys_only`, AbortSignal.any([signal, busy.signal]), {
    message: ({ data }) => {
      pending.isStale = true;
      pending.received += data.length;
      if (pending.received > BURST_MAX) busy.abort();
    },
    // A reload after each connection covers the changes that the watch missed.
    state: (state, problem) => {
      pending.isStale ||= state === 'live';
      onState(state, problem);
    },
  });
}

/** @param {Pending} pending @param {AbortSignal} signal @param {() => Promise<void>} reload */
async function reloadWhenStale(pending, signal, reload) {
  for (let pause = GATHER_MS; ;) {
    await sleep(pause, signal);
    if (signal.aborted) return;
    pause = GATHER_MS;
    if (!pending.isStale || document.hidden) continue;
    Object.assign(pending, { isStale: false, received: 0 });
    const begun = performance.now();
    try {
      await reload();
      showError(null);
      pause = Math.max(GATHER_MS, PAUSE_FACTOR * (performance.now() - begun));
    } catch (error) {
      if (!signal.aborted) showError(error);
      pending.isStale = true;
      pause = POLL_MS;
    }
  }
}
