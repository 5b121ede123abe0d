// @ts-check
/** The topics page: retention, consumer lag and the latest messages. */

import { request, change, command, curl, get, getExact, segment } from './api.js';
import { field, shown } from './bytes.js';
import { roster } from './roster.js';
import { act, badge, labelled, moment, cliHint, formValues, size, table } from './ui.js';
import { brief, valueOf } from './value.js';
import { h } from './view.js';

/** The number of latest messages to show. */
const MESSAGES = 20;

/** @param {import('./page.js').Page} page */
export function show(page) {
  const chosen = page.params.get('name');
  return roster(page, {
    page: 'topics',
    one: 'Topic',
    many: 'topics',
    recipe: 'topic',
    columns: [
      { head: 'Messages', isNumber: true, cell: ({ topic }) => topic.next - topic.first },
      { head: 'Highest lag', cell: ({ consumers }) => behind(consumers) },
    ],
    load: async (name, signal) => {
      const path = `/v1/topics/${segment(name)}`;
      const [topic, { consumers }] = await Promise.all([get(path, signal), get(`${path}/consumers`, signal)]);
      if (name !== chosen || topic.next === 0) return { topic, consumers, messages: [] };
      const from = Math.max(topic.first, topic.next - MESSAGES);
      const { messages } = await getExact(`${path}/messages?from=${from}&limit=${MESSAGES}`, ['value'], signal);
      return { topic, consumers, messages };
    },
    detail,
    none: cliHint("caucus topic publish news 'hello'"),
    commands: cliHint('caucus topic list', curl('/v1/topics')),
  });
}

/** @param {any[]} consumers */
function behind(consumers) {
  if (consumers.length === 0) return 'no consumers';
  const last = consumers.reduce((one, other) => (other.lag > one.lag ? other : one));
  return last.lag === 0 ? 'none' : `${last.consumer}: ${last.lag}`;
}

/** @param {string} name @param {any} found @param {() => void} reload @param {boolean} canEdit */
function detail(name, { topic, consumers, messages }, reload, canEdit) {
  const kept = topic.retention;
  const limits = [
    kept.messages_max && `${kept.messages_max} messages`,
    kept.bytes_max && size(kept.bytes_max),
    kept.age_seconds_max && `${kept.age_seconds_max} s`,
  ].filter(Boolean);
  return [
    h(
      'dl',
      { class: 'facts' },
      h(
        'div',
        null,
        h('dt', null, 'offsets'),
        h('dd', null, topic.next > topic.first ? `${topic.first}–${topic.next - 1}` : 'none'),
      ),
      h('div', null, h('dt', null, 'size'), h('dd', null, size(topic.bytes))),
      h('div', null, h('dt', null, 'retention'), h('dd', null, limits.join(', ') || 'unlimited')),
    ),
    table(
      'Consumers',
      [
        { head: 'Consumer', cell: (consumer) => [consumer.consumer, consumer.shared && [' ', badge('shared')]] },
        { head: 'Acknowledged', isNumber: true, cell: (consumer) => consumer.acked },
        { head: 'Lag', isNumber: true, cell: (consumer) => consumer.lag },
        { head: 'Pending', isNumber: true, cell: (consumer) => consumer.pending ?? '–' },
        canEdit && {
          head: 'Actions',
          cell: (consumer) =>
            h(
              'button',
              {
                type: 'button',
                class: 'small danger',
                'aria-label': `Remove ${consumer.consumer}`,
                onclick: () => void drop(name, consumer, reload),
              },
              'Remove',
            ),
        },
      ],
      consumers,
      (consumer) => consumer.consumer,
      'No durable consumers.',
    ),
    table(
      'Latest messages',
      [
        { head: 'Offset', isNumber: true, cell: (message) => message.offset },
        { head: 'Time', cell: (message) => moment(message.time_ms) },
        { head: 'Key', cell: (message) => shown(field(message, 'key')) || '–' },
        { head: 'Value', cell: (message) => h('code', { class: 'brief' }, brief(valueOf(message))) },
      ],
      [...messages].reverse(),
      (message) => message.offset,
      'No messages.',
    ),
    canEdit &&
      h(
        'form',
        { class: 'row', onsubmit: (/** @type {SubmitEvent} */ event) => void publish(name, event, reload) },
        labelled('New message', h('input', { name: 'text', required: true, autocomplete: 'off' })),
        h('button', null, 'Publish'),
        h('button', { type: 'button', class: 'danger', onclick: () => void remove(name, reload) }, 'Delete the topic'),
      ),
    cliHint(command`caucus topic subscribe ${name} --from first`, curl(`/v1/topics/${encodeURIComponent(name)}`)),
  ];
}

/** @param {string} name @param {SubmitEvent} event @param {() => void} reload */
async function publish(name, event, reload) {
  const { text } = formValues(event);
  const form = /** @type {HTMLFormElement} */ (event.target);
  const question = {
    title: `Publish to ${name}?`,
    text: h('p', null, 'All subscribers will receive: ', h('code', null, text)),
    yes: 'Publish',
  };
  const isDone = await act(question, async () => {
    const headers = { 'content-type': 'text/plain' };
    const response = await request(`/v1/topics/${segment(name)}/message`, { method: 'POST', body: text, headers });
    return `The message was published at offset ${(await response.json()).first}.`;
  });
  if (isDone) form.reset();
  reload();
}

/** @param {string} name @param {any} consumer @param {() => void} reload */
async function drop(name, { consumer }, reload) {
  const text = h('p', null, 'The consumer’s acknowledgements are discarded. The messages are kept.');
  await act({ title: `Remove the consumer ${consumer}?`, text, yes: 'Remove', isDanger: true }, async () => {
    await change('DELETE', `/v1/topics/${segment(name)}/consumers/${segment(consumer)}`);
    return `The consumer ${consumer} was removed.`;
  });
  reload();
}

/** @param {string} name @param {() => void} reload */
async function remove(name, reload) {
  const text = [
    h('p', null, 'All messages and consumers of the topic will be deleted.'),
    cliHint(command`caucus topic delete ${name}`),
  ];
  await act({ title: `Delete the topic ${name}?`, text, yes: 'Delete', isDanger: true }, async () => {
    await change('DELETE', `/v1/topics/${segment(name)}`);
    return `The topic ${name} was deleted.`;
  });
  reload();
}
