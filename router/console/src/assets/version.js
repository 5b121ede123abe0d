// @ts-check
/** The detail view of a configuration entry: versions, diffs and rollback. */

import { Problem, request, change, command, configPath, curl, get, getExact } from './api.js';
import { compared, unified } from './diff.js';
import { enter } from './editor.js';
import { to } from './page.js';
import { recipeDirectory } from './permissions.js';
import { ConfigEditor } from './publish.js';
import { schemaSection } from './schema.js';
import { permissions } from './session.js';
import { act, button, cliHint, inform, moment, table } from './ui.js';
import { full, valueOf } from './value.js';
import { h } from './view.js';

const VERSIONS = 50;

export class ConfigView {
  /** @param {string | null} path `null` for a new entry @param {string} below @param {AbortSignal} signal @param {() => void} draw */
  constructor(path, below, signal, draw) {
    this.path = path;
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
    const open = (/** @type {string | undefined} */ created) =>
      created ? (location.hash = to('config', { path: created })) : history.back();
    this.editor = path === null ? new ConfigEditor({ path: below, isNew: true, version: 0 }, draw, open) : null;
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

  /** Opens the editor on the stored bytes. The entry itself lacks the whitespace around a JSON value. */
  async edit() {
    const [path, version, entry] = [this.path ?? '', this.version(), this.entry];
    // After a direct write or an import, the current value differs from the copy in the history.
    const headers = entry?.version ? { 'if-match': `"${entry.version}"` } : undefined;
    const response = entry && (await request(`${configPath(path)}?raw`, { headers, signal: this.signal }));
    const bytes = response ? new Uint8Array(await response.arrayBuffer()) : undefined;
    const done = async () => {
      await this.load().catch(() => {});
      this.editor = null;
      this.draw();
    };
    this.editor = new ConfigEditor({ path, bytes, type: entry?.content_type, version }, this.draw, done);
    this.draw();
    enter();
  }

  drawn() {
    if (this.editor) return this.editor.drawn();
    const { entry, path } = this;
    return [
      h('h2', { class: 'path' }, path),
      entry ? full(valueOf(entry)) : h('p', { role: 'status' }, 'This path has no current value.'),
      this.canEdit &&
        h(
          'div',
          { class: 'row' },
          button('New version', () => act(null, () => this.edit())),
          entry && h('button', { type: 'button', class: 'danger', onclick: () => void this.remove() }, 'Delete'),
        ),
      this.history(),
      schemaSection({ path: path ?? '', type: entry?.content_type ?? '' }, this.schema, this.canEditSchema, () => this.again()),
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
        this.versions.some(({ user }) => user) && { head: 'User', cell: ({ user }) => user || '–' },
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
    return act(null, async () =>
      inform(`From version ${version - 1} to ${version}`, await this.differences(version - 1, version)),
    );
  }

  /** Renders the differences between two versions. @param {number} from @param {number} to */
  async differences(from, to) {
    const path = configPath(this.path ?? '');
    const {
      changes,
      more,
      unified: text,
      same: isSame,
    } = await getExact(`${path}?diff=${from}..${to}`, ['from', 'to'], this.signal);
    if (text) return unified(text);
    if (changes) return changedFields(changes, more);
    if (isSame || text === '') return h('p', { class: 'quiet' }, 'No difference.');
    // The server compares texts that are not UTF-8 only as bytes.
    const read = async (/** @type {number} */ version) =>
      valueOf(await getExact(`${path}?version=${version}`, ['value'], this.signal));
    const [before, after] = await Promise.all([read(from), read(to)]);
    if (before?.text === null || after?.text === null || before?.text === after?.text) return h('p', null, 'The bytes differ.');
    return compared(before?.text ?? null, after?.text ?? '');
  }

  /** @param {number} version */
  async rollback(version) {
    const path = this.path ?? '';
    const expected = this.version();
    const newest = expected || this.versions[0].version;
    const difference = await this.differences(newest, version).catch(() => null);
    const isDanger = this.versions.some((past) => past.version === version && past.deleted);
    const effect = isDanger
      ? `Version ${version} is a deletion, so the rollback deletes the current value.`
      : `The value of version ${version} is published again, as version ${newest + 1}.`;
    const text = [h('p', null, effect), difference, cliHint(command`caucus config rollback ${path} ${version}`)];
    const isDone = await act(
      { title: `Roll ${path} back to version ${version}?`, text, yes: 'Roll back', isDanger },
      async () => {
        const comment = encodeURIComponent(`rollback to version ${version}`);
        const done = await change('POST', `${configPath(path)}?rollback=${version}&if_version=${expected}&comment=${comment}`);
        return `${path} was rolled back to version ${version} and published as version ${done.version}.`;
      },
    );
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
}

/** Renders the differences between two JSON values. @param {any[]} changes @param {boolean} hasMore */
function changedFields(changes, hasMore) {
  const side = (/** @type {any} */ value) => (value ? h('code', null, value.json) : h('em', null, 'absent'));
  return [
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
    hasMore && h('p', { class: 'quiet' }, 'Further differences are not shown.'),
  ];
}
