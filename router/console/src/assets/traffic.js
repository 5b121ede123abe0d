// @ts-check
/** The traffic page: this node's request rate, latency and errors. */

import { curl } from './api.js';
import { chart } from './chart.js';
import { EVERY, sample, samples } from './metrics.js';
import { every } from './page.js';
import { cliHint, table } from './ui.js';
import { h, patch } from './view.js';

const SPAN = 300_000;

/** @param {number} seconds */
function duration(seconds) {
  if (!Number.isFinite(seconds)) return '–';
  return seconds < 1 ? `${Number((seconds * 1000).toPrecision(2))} ms` : `${seconds.toFixed(1)} s`;
}

/** @param {number} rate */
function number(rate) {
  return rate >= 1000 ? `${Number((rate / 1000).toPrecision(3))}k` : String(Number(rate.toPrecision(2)));
}

/** @param {import('./page.js').Page} page */
export async function show(page) {
  const { root, signal } = page;
  const draw = () => {
    const times = samples.map((sample) => sample.time);
    const line = (
      /** @type {string} */ name,
      /** @type {string} */ kind,
      /** @type {'requests' | 'failed' | 'refused' | 'p50' | 'p99'} */ field,
    ) => ({ name, kind, values: samples.map((sample) => sample[field]) });
    patch(
      root,
      h(
        'p',
        { class: 'quiet' },
        `Requests that ${location.host} has served, excluding probes and this console. Rejected means 4xx; failed means 5xx.`,
      ),
      h(
        'div',
        { class: 'charts' },
        chart('Requests per second', times, [line('all', 'one', 'requests')], number, SPAN),
        chart('Latency', times, [line('p50', 'one', 'p50'), line('p99', 'two', 'p99')], duration, SPAN),
        chart('Errors per second', times, [line('rejected', 'two', 'refused'), line('failed', 'bad', 'failed')], number, SPAN),
      ),
      table(
        'Routes in the last interval',
        [
          { head: 'Route', cell: (route) => h('code', null, route.path) },
          { head: 'Requests/s', isNumber: true, cell: (route) => number(route.requests) },
          { head: 'Rejected/s', isNumber: true, cell: (route) => number(route.refused) },
          { head: 'Failed/s', isNumber: true, cell: (route) => number(route.failed) },
          { head: 'p99', isNumber: true, cell: (route) => duration(route.p99) },
        ],
        samples.at(-1)?.routes ?? [],
        (route) => route.path,
        'No requests in the last interval.',
      ),
      cliHint(curl('/metrics'), 'caucus top'),
    );
  };
  draw();
  await every(page, EVERY, async () => {
    await sample(signal);
    draw();
  });
}
