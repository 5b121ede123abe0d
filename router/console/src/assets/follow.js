// @ts-check
/** Follower mode on the cluster page: a banner, and a section with the lag and the blockers. */

import { curl } from './api.js';
import { badge, cliHint, facts, section, withCode } from './ui.js';
import { latency } from './units.js';
import { h } from './view.js';

/** @param {any} follow the field of `GET /v1/cluster` */
export function followBanner({ phase, problem, problem_kind: kind }) {
  return h(
    'p',
    { class: `box ${problem || (kind && phase !== 'copying') ? 'bad' : 'warn'}` },
    h('strong', null, 'This cluster is not a primary.'),
    ` Its phase in follower mode is ${phase}.`,
    problem && [' Problem: ', withCode(problem)],
  );
}

/** @param {any} follow the field of `GET /v1/cluster` @param {any} status the response of `GET /v1/follow`, or null */
export function followSection({ phase, kind, endpoints, successor, problem }, status) {
  const blockers = status?.blockers ?? [];
  const isBehind = status?.phase === 'following' && status.source_revision !== null && status.lag_ms === null;
  const blocker = (/** @type {string} */ text) => h('li', { class: 'box warn' }, 'Blocks a promotion: ', withCode(text));
  return section(
    'Follower mode',
    facts({
      phase: badge(phase, phase === 'following' && !problem ? 'good' : 'warn'),
      ...(kind && { source: `${kind} at ${endpoints.join(', ')}` }),
      ...(successor && { successor: successor.join(', ') }),
      revision: status?.revision ?? '–',
      lag: isBehind ? 'over 1 s' : latency(status?.lag_ms),
      'recovery point age': latency(status?.recovery_lag_ms),
      ...(status?.copied_records && { 'idempotency records copied': status.copied_records }),
    }),
    blockers.length > 0 && h('ul', { class: 'plain' }, blockers.map(blocker)),
    cliHint('caucus follow status', curl('/v1/follow')),
  );
}
