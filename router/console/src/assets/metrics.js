// @ts-check
/** Polls this node's metrics and computes rates and latencies for each interval. */

import { request } from './api.js';

/** The number of samples to keep: five minutes' worth. */
const KEPT = 150;
export const EVERY = 2_000;
/** The routes of probes and of this console, which are excluded from client traffic. */
const OWN = new Set(['/metrics', '/healthz', '/readyz', '/console', '/v1/cluster', '/v1/rebalance', '/v1/vnodes', '/v1/ring']);
/** Long-running routes, which are excluded from the overall latency. */
const LASTING = new Set(['/v1/watch', '/v1/locks', '/v1/elections', '/v1/barriers', '/v1/topics']);

const LINE = /^([a-z_]+)\{(.*)\} (\S+)$/;
const LABEL = /(\w+)="((?:[^"\\]|\\.)*)"/g;

/** @typedef {{name: string, labels: Record<string, string>, value: number}} Series */
/** @typedef {{time: number, routes: Map<string, Route>}} Counted */
/** @typedef {{requests: number, refused: number, failed: number, buckets: Map<number, number>}} Route */
/** @typedef {{time: number, requests: number, refused: number, failed: number, p50: number, p99: number, routes: any[]}} Sample */

/** Parses the series with the given names from the Prometheus text format. @param {string} text @param {string[]} names */
export function parse(text, names) {
  /** @type {Series[]} */
  const found = [];
  for (const line of text.split('\n')) {
    if (!names.some((name) => line.startsWith(name))) continue;
    const [, name, labels, value] = LINE.exec(line) ?? [];
    if (!names.includes(name)) continue;
    const pairs = Array.from(labels.matchAll(LABEL), ([, label, text]) => [label, text]);
    found.push({ name, labels: Object.fromEntries(pairs), value: Number(value) });
  }
  return found;
}

const TOTALS = ['caucus_http_requests_total', 'caucus_etcd_requests_total'];
const BUCKETS = ['caucus_http_request_duration_seconds_bucket', 'caucus_etcd_request_duration_seconds_bucket'];

/** @param {string} text @param {number} time @returns {Counted} */
function count(text, time) {
  /** @type {Map<string, Route>} */
  const routes = new Map();
  for (const { name, labels, value } of parse(text, [...TOTALS, ...BUCKETS])) {
    const path = labels.route ?? `etcd ${labels.call}`;
    // Calls to the etcd API have their own metrics.
    if (OWN.has(path) || path === 'grpc' || path === '/v3') continue;
    const route = routes.get(path) ?? { requests: 0, refused: 0, failed: 0, buckets: new Map() };
    routes.set(path, route);
    if (BUCKETS.includes(name)) {
      const limit = labels.le === '+Inf' ? Infinity : Number(labels.le);
      route.buckets.set(limit, (route.buckets.get(limit) ?? 0) + value);
      continue;
    }
    route.requests += value;
    if (isFailure(labels.code)) route.failed += value;
    else if (isRefusal(labels.code)) route.refused += value;
  }
  return { time, routes };
}

/** Whether an HTTP or gRPC status code is a server error. @param {string} code */
function isFailure(code) {
  return (
    code.startsWith('5') ||
    ['Unavailable', 'Internal', 'DeadlineExceeded', 'Unknown', 'DataLoss', 'ResourceExhausted'].includes(code)
  );
}

/** @param {string} code */
function isRefusal(code) {
  return code.startsWith('4') || !/^(\d+|Ok)$/.test(code);
}

/**
 * Estimates a latency quantile from histogram buckets, in seconds.
 * @param {Map<number, number>} buckets cumulative
 * @param {number} part
 */
export function quantile(buckets, part) {
  const limits = [...buckets].sort(([one], [other]) => one - other);
  const wanted = part * (limits.at(-1)?.[1] ?? 0);
  if (!wanted) return NaN;
  let [low, below] = [0, 0];
  for (const [limit, value] of limits) {
    if (value >= wanted) {
      return limit === Infinity ? low : low + ((limit - low) * (wanted - below)) / (value - below);
    }
    [low, below] = [limit, value];
  }
  return low;
}

/** Computes a sample from two consecutive scrapes. @param {Counted} before @param {Counted} after @returns {Sample} */
function between(before, after) {
  const seconds = (after.time - before.time) / 1000;
  /** @type {Map<number, number>} */
  const all = new Map();
  const routes = [...after.routes].map(([path, route]) => {
    const old = before.routes.get(path);
    const buckets = new Map(
      [...route.buckets].map(([limit, value]) => [limit, Math.max(0, value - (old?.buckets.get(limit) ?? 0))]),
    );
    if (!LASTING.has(path)) buckets.forEach((value, limit) => all.set(limit, (all.get(limit) ?? 0) + value));
    // Counters reset to 0 when a node restarts.
    const rate = (/** @type {'requests' | 'refused' | 'failed'} */ field) =>
      Math.max(0, route[field] - (old?.[field] ?? 0)) / seconds;
    return { path, requests: rate('requests'), refused: rate('refused'), failed: rate('failed'), p99: quantile(buckets, 0.99) };
  });
  const sum = (/** @type {'requests' | 'refused' | 'failed'} */ field) =>
    routes.reduce((total, route) => total + route[field], 0);
  return {
    time: after.time,
    requests: sum('requests'),
    refused: sum('refused'),
    failed: sum('failed'),
    p50: quantile(all, 0.5),
    p99: quantile(all, 0.99),
    routes: routes.filter((route) => route.requests > 0).sort((one, other) => other.requests - one.requests),
  };
}

/** @type {Counted | null} */
let last = null;
/** @type {Sample[]} */
export const samples = [];

/** Scrapes the metrics and appends a sample for the interval since the last scrape. @param {AbortSignal} signal */
export async function sample(signal) {
  const response = await request('/metrics', { signal });
  const now = count(await response.text(), Date.now());
  if (last && now.time > last.time) samples.push(between(last, now));
  samples.splice(0, samples.length - KEPT);
  last = now;
}
