// @ts-check
/** The page of live changes. */

import { command, curl } from './api.js';
import { field, percent, shown, utf8 } from './bytes.js';
import { read } from './exact.js';
import { bytesOf, to, withBytes } from './page.js';
import { permissions } from './session.js';
import { follow } from './stream.js';
import { labelled, cliHint, formValues, streamState, table } from './ui.js';
import { brief, valueOf } from './value.js';
import { h, patch } from './view.js';

/** The maximum number of changes kept on the page. */
const KEPT = 200;
const CLOCK = new Intl.DateTimeFormat([], { timeStyle: 'medium' });
const REDRAW_MS = 250;
/** The pause after a render, as a multiple of its duration. The pause must also cover the browser's layout. */
const PAUSE_FACTOR = 10;
/** The maximum number of readable ranges to suggest. */
const SUGGESTIONS = 20;

/** @typedef {Omit<import('./permissions.js').Range, 'directory'>} Range */

/** Returns the keys that the URL selects. The default is the user's first readable range. @param {URLSearchParams} params @returns {Range} */
function selected(params) {
  const [key, prefix, start, end] = ['key', 'prefix', 'start', 'end'].map((name) => bytesOf(params, name));
  const first = key ?? prefix ?? start;
  if (!first) return permissions.readable(permissions.home())[0];
  return { kind: key ? 'key' : prefix ? 'prefix' : 'range', start: first, end: end ?? utf8('') };
}

/** Returns the description, the API query, the command and the URL of a watch. @param {Range} range */
function describe({ kind, start, end }) {
  if (kind === 'range') {
    const what = `keys from ${shown(start)}${end.length ? ` up to ${shown(end)}` : ''}`;
    const href = to('watch', { ...withBytes('start', start), ...withBytes('end', end) });
    return { what, query: `?start=${percent(start)}${end.length ? `&end=${percent(end)}` : ''}`, commands: [], href };
  }
  if (start.length === 0) return { what: 'all keys', query: '', commands: ['caucus watch'], href: to('watch') };
  return {
    what: `${kind === 'key' ? 'the key' : 'keys with the prefix'} ${shown(start)}`,
    query: `?${kind}=${percent(start)}`,
    commands: [kind === 'key' ? command`caucus watch ${start}` : command`caucus watch --prefix ${start}`],
    href: to('watch', withBytes(kind, start)),
  };
}

/** Links to the user's readable ranges, if there are several. */
function suggestions() {
  const ranges = permissions.readable().slice(0, SUGGESTIONS);
  const links = ranges.map((range) => h('a', { href: describe(range).href }, shown(range.start)));
  return ranges.length > 1 && h('p', { class: 'row wrapped' }, 'Your roles may read:', links);
}

/** @typedef {{data: string, time: number, first: number}} Received a message, and the number of its first change */

/** Returns the rows of the latest changes. Exact parsing is slow, so older messages are skipped. @param {Received[]} messages */
function latest(messages) {
  const rows = [];
  for (const { data, time, first } of messages.toReversed()) {
    if (rows.length === KEPT) break;
    const { changes } = read(data, ['value']);
    for (let at = changes.length - 1; at >= 0 && rows.length < KEPT; at -= 1) {
      const { type, revision } = changes[at];
      rows.push({
        number: first + at,
        time,
        type,
        revision,
        key: field(changes[at], 'key'),
        value: brief(valueOf(changes[at])),
      });
    }
  }
  return rows;
}

/** @param {import('./page.js').Page} page */
export async function show({ root, signal, params }) {
  const range = selected(params);
  const { what, query, commands } = describe(range);
  /** @type {any[]} */
  let changes = [];
  /** The messages since the last render, oldest first. @type {Received[]} */
  let pending = [];
  let count = 0;
  let timer = 0;
  let pause = REDRAW_MS;
  /** @type {[import('./stream.js').State, any]} */
  let stream = ['connecting', undefined];

  const onsubmit = (/** @type {SubmitEvent} */ event) => {
    location.hash = to('watch', { prefix: formValues(event).prefix });
  };
  const clear = () => {
    [changes, pending] = [[], []];
    draw();
  };
  const draw = () => {
    changes = [...latest(pending), ...changes].slice(0, KEPT);
    pending = [];
    patch(
      root,
      h(
        'form',
        { class: 'row', onsubmit },
        labelled(
          'Key prefix',
          h('input', {
            name: 'prefix',
            type: 'search',
            key: query,
            value: range.kind === 'prefix' ? shown(range.start) : '',
            autocomplete: 'off',
            spellcheck: 'false',
          }),
        ),
        h('button', null, 'Watch'),
        h('button', { type: 'button', onclick: clear }, 'Clear'),
      ),
      suggestions(),
      h('p', { class: 'row' }, streamState(...stream), h('span', null, `${what}, ${count} changes so far`)),
      table(
        'Latest changes, newest first',
        [
          { head: 'Revision', isNumber: true, cell: (change) => change.revision },
          { head: 'Time', cell: (change) => change.time && CLOCK.format(change.time) },
          { head: 'Change', cell: (change) => change.type },
          { head: 'Key', cell: (change) => h('a', { href: to('keys', withBytes('key', change.key)) }, shown(change.key)) },
          { head: 'Value', cell: (change) => h('code', { class: 'brief' }, change.value) },
        ],
        changes,
        (change) => change.number % KEPT,
        'Nothing has changed since this page was opened.',
      ),
      cliHint(...commands, curl(`/v1/watch${query}`, '-N')),
    );
  };
  // Rendering is throttled, because thousands of changes may arrive per second.
  const soon = () => {
    timer ||= window.setTimeout(() => {
      const begun = performance.now();
      if (!signal.aborted) draw();
      timer = 0;
      pause = Math.max(REDRAW_MS, PAUSE_FACTOR * (performance.now() - begun));
    }, pause);
  };

  draw();
  await follow(`/v1/watch${query}`, signal, {
    message: ({ event, data }) => {
      if (event !== 'changes') return;
      pending.push({ data, time: Date.now(), first: count + 1 });
      if (pending.length > KEPT) pending.shift();
      count += JSON.parse(data).changes.length;
      soon();
    },
    missed: () => {
      draw();
      changes.unshift({
        number: (count += 1),
        time: '',
        type: 'some changes were compacted and cannot be shown',
        revision: '',
        key: new Uint8Array(),
        value: '',
      });
      soon();
    },
    state: (state, problem) => {
      stream = [state, problem];
      draw();
    },
  });
}
