// @ts-check
/** The detail view of a configuration entry: versions, diffs, rollback and publishing. */

import { Problem, request, change, command, configPath, curl, get, getExact } from './api.js';
import { utf8 } from './bytes.js';
import { unified } from './diff.js';
import { enter, fields, form } from './editor.js';
import { to } from './page.js';
import { recipeDirectory } from './permissions.js';
import { schemaSection, violationList } from './schema.js';
import { permissions } from './session.js';
import { act, labelled, moment, cliHint, exclusive, formValues, table } from './ui.js';
import { full, valueOf } from './value.js';
import { h } from './view.js';

const VERSIONS = 50;
const TYPES = ['application/json', 'text/plain', 'application/octet-stream'];

export class ConfigView {
  /** @param {string | null} path `null` for a new entry @param {string} below @param {AbortSignal} signal @param {() => void} draw */
  constructor(path, below, signal, draw) {
    this.path = path;
    this.below = below;
    this.signal = signal;
    this.draw = draw;
    const [namespace] = (path ?? below).split('/');
    this.canEdit = permissions.canPublish(namespace);
    this.canEditSchema = permissions.canEditAll(recipeDirectory('config', namespace));
    /** The current entry, or `null` if it was deleted or never existed. @type {any} */
    this.entry = null;
    /** @type {any[]} */
    this.versions = [];
    /** @type {import('./schema.js').Schema | null} */
    this.schema = null;
    /** The schema violations of the draft. @type {any[]} */
    this.violations = [];
    /** The diff that is displayed. @type {any} */
    this.diff = null;
    /**
     * The draft being edited, and the version that it is based on.
     * @type {{form: any, type: string, version: number} | null}
     */
    this.edit = path === null ? { form: form(utf8('')), type: TYPES[0], version: 0 } : null;
  }

  async load() {
    if (this.path === null) return;
    const missing = (/** @type {any} */ error) => {
      if (error instanceof Problem && error.status === 404) return null;
      throw error;
    };
    const path = configPath(this.path);
    const [entry, history, schema] = await Promise.all([
      getExact(path, ['value'], this.signal).catch(missing),
      get(`${path}?history&limit=${VERSIONS}`, this.signal).catch(missing),
      getExact(`${path}?schema`, ['schema'], this.signal).catch(missing),
    ]);
    this.entry = entry;
    this.schema = schema;
    this.versions = history?.versions ?? [];
  }

  drawn() {
    if (this.edit) return this.editor(this.edit);
    const { entry, path } = this;
    const begin = () => {
      const value = this.entry && valueOf(this.entry);
      this.violations = [];
      this.edit = {
        form: form(value?.bytes ?? utf8(value?.text ?? '')),
        type: value?.type || TYPES[0],
        version: this.version(),
      };
      this.draw();
      enter();
    };
    return [
      h('h2', { class: 'path' }, path),
      entry ? full(valueOf(entry)) : h('p', { role: 'status' }, 'This path has no current value.'),
      this.canEdit &&
        h(
          'div',
          { class: 'row' },
          h('button', { type: 'button', onclick: begin }, 'New version'),
          entry && h('button', { type: 'button', class: 'danger', onclick: () => void this.remove() }, 'Delete'),
        ),
      this.history(),
      this.diff && differences(this.diff),
      schemaSection(path ?? '', this.schema, this.canEditSchema, () => this.again()),
      cliHint(command`caucus config get ${path ?? ''}`, curl(configPath(path ?? ''))),
    ];
  }

  history() {
    const newest = this.versions[0]?.version;
    const compare = (/** @type {number} */ version) => () => void this.compare(version);
    return table(
      'Versions, newest first',
      [
        { head: 'Version', isNumber: true, cell: ({ version }) => version },
        { head: 'Author', cell: ({ author }) => author || '–' },
        { head: 'Comment', cell: ({ comment }) => comment || '–' },
        { head: 'Time', cell: ({ time_ms }) => moment(time_ms) },
        {
          head: 'Actions',
          cell: ({ version }) =>
            h(
              'span',
              { class: 'row' },
              version > 1 &&
                h(
                  'button',
                  {
                    type: 'button',
                    class: 'small',
                    'aria-label': `Differences of version ${version}`,
                    onclick: compare(version),
                  },
                  'Differences',
                ),
              this.canEdit &&
                version !== newest &&
                h(
                  'button',
                  {
                    type: 'button',
                    class: 'small',
                    'aria-label': `Roll back to version ${version}`,
                    onclick: () => void this.rollback(version),
                  },
                  'Roll back',
                ),
            ),
        },
      ],
      this.versions,
      ({ version }) => version,
      'No versions.',
    );
  }

  /** @param {number} version */
  compare(version) {
    return act(null, async () => {
      const path = `${configPath(this.path ?? '')}?diff=${version - 1}..${version}`;
      this.diff = await getExact(path, ['from', 'to'], this.signal);
      this.draw();
    });
  }

  /** @param {number} version */
  async rollback(version) {
    const path = this.path ?? '';
    const expected = this.version();
    const newest = expected || this.versions[0].version;
    const difference = await getExact(`${configPath(path)}?diff=${newest}..${version}`, ['from', 'to'], this.signal).catch(
      () => null,
    );
    const text = [
      h('p', null, `The value of version ${version} is published again, as version ${newest + 1}.`),
      difference && differences(difference),
      cliHint(command`caucus config rollback ${path} ${version}`),
    ];
    const isDone = await act({ title: `Roll ${path} back to version ${version}?`, text, yes: 'Roll back' }, async () => {
      const comment = encodeURIComponent(`rollback to version ${version}`);
      const done = await change('POST', `${configPath(path)}?rollback=${version}&if_version=${expected}&comment=${comment}`);
      return `${path} was rolled back to version ${version} and published as version ${done.version}.`;
    });
    if (isDone) await this.again();
  }

  async remove() {
    const path = this.path ?? '';
    const expected = this.version();
    const text = [
      h('p', null, 'Earlier versions are kept and can be restored.'),
      cliHint(command`caucus config delete ${path}`),
    ];
    const isDone = await act({ title: `Delete ${path}?`, text, yes: 'Delete', isDanger: true }, async () => {
      await change('DELETE', `${configPath(path)}?if_version=${expected}`);
      return `${path} was deleted.`;
    });
    if (isDone) await this.again();
  }

  /** Returns the version for `if_version` conditions: 0 if the entry does not exist. */
  version() {
    // The history comes from another request, and can be newer than the value. A directly written value has no version.
    return this.entry ? (this.entry.version ?? this.versions[0]?.version ?? 0) : 0;
  }

  async again() {
    await this.load().catch(() => {});
    this.draw();
  }

  /** @param {{form: any, type: string, version: number}} edit */
  editor({ form, type, version }) {
    const cancel = () => {
      if (this.path === null) return history.back();
      this.edit = null;
      return this.draw();
    };
    return h(
      'form',
      { class: 'editor', onsubmit: exclusive((event) => this.publish(event)) },
      h('h2', { class: 'path' }, this.path ?? 'New value'),
      this.path === null &&
        labelled(
          'Path',
          h('input', {
            name: 'path',
            required: true,
            value: this.below,
            placeholder: 'namespace/name',
            autocomplete: 'off',
            spellcheck: 'false',
          }),
        ),
      fields(form, type, TYPES),
      violationList(this.violations),
      labelled('Author', h('input', { name: 'author', autocomplete: 'name' })),
      labelled('Comment', h('input', { name: 'comment', autocomplete: 'off' })),
      h(
        'p',
        { class: 'quiet' },
        version
          ? `Publishing succeeds only if version ${version} is still the newest.`
          : 'Publishing succeeds only if the path has no value yet.',
      ),
      h(
        'div',
        { class: 'row' },
        h('button', { class: 'main' }, 'Publish'),
        h('button', { type: 'button', onclick: cancel }, 'Cancel'),
      ),
      cliHint(`caucus config set PATH VALUE --if-version ${version}`),
    );
  }

  /** @param {SubmitEvent} event */
  async publish(event) {
    const { edit } = this;
    const typed = formValues(event);
    const path = this.path ?? typed.path;
    if (!edit) return;
    this.violations = [];
    const isDone = await act(null, async () => {
      const query = new URLSearchParams({ author: typed.author, comment: typed.comment, if_version: String(edit.version) });
      const body = edit.form.read(typed.value);
      const response = await request(`${configPath(path)}?${query}`, {
        method: 'PUT',
        body,
        headers: { 'content-type': typed.type },
      }).catch((error) => {
        if (!error.violations?.length) throw error;
        this.violations = error.violations;
      });
      return response && `${path} was published as version ${(await response.json()).version}.`;
    });
    if (!isDone || this.violations.length > 0) return this.draw();
    if (this.path === null) {
      location.hash = to('config', { path });
    } else {
      this.edit = null;
      await this.again();
    }
  }
}

/** Renders a diff that the API returned. @param {any} diff */
function differences({ from, to, changes, unified: text, same: isSame, more }) {
  // The version numbers are raw JSON too, because they use the same member names as the values.
  const title = h('h3', null, `From version ${from.json} to ${to.json}`);
  if (text !== undefined) return h('div', { class: 'box' }, title, unified(text));
  if (!changes) return h('div', { class: 'box' }, title, h('p', null, isSame ? 'No difference.' : 'The bytes differ.'));
  const side = (/** @type {any} */ value) => (value ? h('code', null, value.json) : h('em', null, 'absent'));
  return h(
    'div',
    { class: 'box' },
    title,
    table(
      'Differences',
      [
        { head: 'Path', cell: ({ at }) => h('code', null, at || 'whole value') },
        { head: 'From', cell: (change) => h('del', null, side(change.from)) },
        { head: 'To', cell: (change) => h('ins', null, side(change.to)) },
      ],
      changes,
      ({ at }) => at,
      'No difference.',
    ),
    more && h('p', { class: 'quiet' }, 'Further differences are not shown.'),
  );
}
