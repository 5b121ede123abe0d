// @ts-check
/** The JSON Schema of a configuration entry, and the violations that reject a value. */

import { Problem, configPath, request } from './api.js';
import { pretty } from './exact.js';
import { checkbox, formDialog } from './form.js';
import { act, button, labelled } from './ui.js';
import { h } from './view.js';

const TEMPLATE = '{"type": "object", "properties": {}, "required": []}';

/**
 * A schema that layers share has `*` in its path.
 * @typedef {{path: string, schema: import('./exact.js').RawJson, revision: number | string}} Schema
 */

/** @param {string} path the entry @param {Schema | null} found @param {boolean} canEdit @param {() => unknown} reload */
export function schemaSection(path, found, canEdit, reload) {
  const text = pretty(found?.schema.json ?? TEMPLATE);
  const actions = [
    button(found ? 'Edit the schema' : 'Add a schema', () => edit(found?.path ?? path, found, text).then(reload)),
    found && button('Delete the schema', () => remove(found).then(reload), 'danger'),
  ];
  return h(
    'div',
    null,
    h('h3', null, 'Schema'),
    found && found.path !== path && h('p', null, 'All layers share the schema at ', h('code', null, found.path), '.'),
    found
      ? h('pre', { tabindex: 0, role: 'region', 'aria-label': 'Schema' }, text)
      : h('p', { class: 'quiet' }, 'This entry has no schema, so it accepts any value.'),
    canEdit && h('div', { class: 'row' }, actions),
  );
}

/**
 * Changes a schema, unless it differs from the displayed one.
 * @param {string} url
 * @param {Schema | null} shown
 * @param {import('./api.js').Options} options
 */
async function changeIfUnchanged(url, shown, options) {
  /** @type {Record<string, string>} */
  const condition = shown ? { 'if-match': `"${shown.revision}"` } : { 'if-none-match': '*' };
  try {
    await request(url, { ...options, headers: { ...options.headers, ...condition } });
  } catch (error) {
    if (!(error instanceof Problem && error.code === 'condition_failed')) throw error;
    const detail = 'copy any changes, and start again from the current schema';
    throw new Problem({ title: 'another client has changed the schema', detail });
  }
}

/** @param {string} path @param {Schema | null} shown @param {string} text */
function edit(path, shown, text) {
  const fields = [
    labelled('JSON Schema', h('textarea', { name: 'schema', rows: 14, required: true, spellcheck: 'false' }, text)),
    checkbox('force', 'Save the schema even if a current value violates it', false),
  ];
  return formDialog(`Schema of ${path}`, fields, async (values) => {
    const options = { method: 'PUT', body: String(values.get('schema')), headers: { 'content-type': 'application/json' } };
    await changeIfUnchanged(`${configPath(path)}?schema${values.has('force') ? '&force' : ''}`, shown, options);
    return `The schema of ${path} was saved.`;
  });
}

/** @param {Schema} shown */
function remove(shown) {
  const { path } = shown;
  const text = h('p', null, 'Publications and rollbacks will no longer be checked against this schema.');
  return act({ title: `Delete the schema of ${path}?`, text, yes: 'Delete', isDanger: true }, async () => {
    await changeIfUnchanged(`${configPath(path)}?schema`, shown, { method: 'DELETE' });
    return `The schema of ${path} was deleted.`;
  });
}

/** @param {any[]} violations */
export function violationList(violations) {
  if (violations.length === 0) return null;
  const items = violations.map(({ field, message }) =>
    h('li', null, field ? h('code', null, field) : 'whole value', `: ${message}`),
  );
  return h(
    'div',
    { class: 'box bad wrapped', role: 'alert' },
    'The value violates its schema and was not published.',
    h('ul', null, items),
  );
}
