// @ts-check
/** The page of live changes. */

import { curl, quoted } from './api.js';
import { field, percent, shown } from './bytes.js';
import { read } from './exact.js';
import { bytesOf, to, withBytes } from './page.js';
import { follow } from './stream.js';
import { labelled, cliHint, formValues, streamState, table } from './ui.js';
import { brief, valueOf } from './value.js';
import { h, patch } from './view.js';

/** The maximum number of changes kept on the page. */
const KEPT = 200;

/** @param {import('./page.js').Page} page */
export async function show({ root, signal, params }) {
  const key = bytesOf(params, 'key');
  const prefix = bytesOf(params, 'prefix');
  const range = key ? `?key=${percent(key)}` : prefix?.length ? `?prefix=${percent(prefix)}` : '';
  /** @type {any[]} */
  let changes = [];
  let count = 0;
  let frame = 0;
  /** @type {[import('./stream.js').State, any]} */
  let stream = ['connecting', undefined];

  const onsubmit = (/** @type {SubmitEvent} */ event) => {
    location.hash = to('watch', { prefix: formValues(event).prefix });
  };
  const clear = () => {
    changes = [];
    draw();
  };
  const draw = () => {
    const what = key ? `the key ${shown(key)}` : prefix?.length ? `keys with the prefix ${shown(prefix)}` : 'all keys';
    const word = key ? ` ${quoted(shown(key))}` : prefix?.length ? ` --prefix ${quoted(shown(prefix))}` : '';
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
            value: prefix ? shown(prefix) : '',
            autocomplete: 'off',
            spellcheck: 'false',
          }),
        ),
        h('button', null, 'Watch'),
        h('button', { type: 'button', onclick: clear }, 'Clear'),
      ),
      h('p', { class: 'row' }, streamState(...stream), h('span', null, `${what}, ${count} changes so far`)),
      table(
        'Latest changes, newest first',
        [
          { head: 'Revision', isNumber: true, cell: (change) => change.revision },
          { head: 'Time', cell: (change) => change.time },
          { head: 'Change', cell: (change) => change.type },
          { head: 'Key', cell: (change) => h('a', { href: to('keys', withBytes('key', change.key)) }, shown(change.key)) },
          { head: 'Value', cell: (change) => h('code', { class: 'brief' }, change.value) },
        ],
        changes,
        (change) => change.number,
        'Nothing has changed since this page was opened.',
      ),
      cliHint(`caucus watch${word}`, curl(`/v1/watch${range}`, '-N')),
    );
  };
  // Render at most once per frame, because thousands of changes may arrive per second.
  const soon = () => {
    frame ||= requestAnimationFrame(() => {
      frame = 0;
      if (!signal.aborted) draw();
    });
  };

  draw();
  await follow(`/v1/watch${range}`, signal, {
    message: ({ event, data }) => {
      if (event !== 'changes') return;
      const time = new Date().toLocaleTimeString();
      for (const change of read(data, ['value']).changes) {
        count += 1;
        changes.unshift({
          number: count,
          time,
          type: change.type,
          revision: change.revision,
          key: field(change, 'key'),
          value: brief(valueOf(change)),
        });
      }
      changes.length = Math.min(changes.length, KEPT);
      soon();
    },
    missed: () => {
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
