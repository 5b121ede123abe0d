// @ts-check
/** The editor of a configuration entry. It validates a draft, previews the differences, and then publishes the draft. */

import { Problem, configPath, request } from './api.js';
import { toBase64, utf8 } from './bytes.js';
import { compared } from './diff.js';
import { clearDraft, discardDraft } from './draft.js';
import { fields, formKey } from './editor.js';
import { input } from './form.js';
import { FORMATS, formatOf } from './formats.js';
import { violationList } from './schema.js';
import { editable } from './text.js';
import { button, cliHint, confirmed, errorMessage, exclusive, formValues, labelled, notice, size } from './ui.js';
import { h } from './view.js';

const DEFAULT_TYPE = 'application/json';
const TYPES = [DEFAULT_TYPE, 'text/plain', ...FORMATS.map(({ type }) => type), 'application/octet-stream'];

/** @typedef {import('./bytes.js').Bytes} Bytes */
/** @typedef {{format: string, line: number, message: string}} SyntaxFault */
/** @typedef {{path: string, type: string, text: string, bytes: Bytes}} Draft */
/**
 * The value that a draft is based on.
 * @typedef {object} Base
 * @property {string} path the path, or the prefix of a new entry
 * @property {boolean} [isNew] whether the user chooses the path
 * @property {Bytes} [bytes] absent if the path has no value
 * @property {string} [type]
 * @property {number} version
 */

export class ConfigEditor {
  /** @param {Base} base @param {() => void} draw @param {(path?: string) => unknown} done receives the published path */
  constructor(base, draw, done) {
    this.base = base;
    this.draw = draw;
    this.done = done;
    this.formKey = formKey();
    this.type = base.type || suggestedType(base.path);
    this.form = editable(base.bytes ?? utf8(''), this.type);
    /** @type {any[]} */
    this.violations = [];
    /** @type {SyntaxFault | null} */
    this.syntax = null;
  }

  drawn() {
    const { path, isNew, version } = this.base;
    const cancel = async () => (await discardDraft(document)) && this.done();
    // The suggestion does not replace a type that the user has entered.
    const oninput = (/** @type {any} */ event) => {
      this.type = suggestedType(event.target.value);
      this.draw();
    };
    return h(
      'form',
      { key: this.formKey, class: 'editor', onsubmit: exclusive((event) => this.publish(event)) },
      h('h2', { class: 'path' }, isNew ? 'New value' : path),
      isNew && labelled('Path', input('path', { required: true, value: path, placeholder: 'namespace/name', oninput })),
      fields(this.form, this.type, TYPES, 'JSON, YAML, TOML, properties and .env files are validated'),
      this.syntax && h('p', { class: 'box bad wrapped', role: 'alert' }, described(this.syntax), ' Nothing was published.'),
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
        h('button', { class: 'main' }, 'Preview and publish'),
        this.syntax && h('button', { name: 'override', class: 'danger' }, 'Ignore the syntax error'),
        button('Cancel', cancel),
      ),
      cliHint(`caucus config set PATH VALUE --if-version ${version}`),
    );
  }

  /** @param {SubmitEvent} event */
  async publish(event) {
    const { author, comment, type, value: text, path = this.base.path } = formValues(event);
    const form = /** @type {HTMLFormElement} */ (event.target);
    const overrides = event.submitter?.getAttribute('name') === 'override';
    this.violations = [];
    this.syntax = null;
    try {
      const draft = { path, type, text, bytes: this.form.read(text, type) };
      const { syntax = null, hasWarning } = await put(draft, 'validate');
      this.syntax = syntax;
      this.draw();
      if (this.syntax && !overrides) return this.selectLine(form, this.syntax.line);
      if (!(await confirmed(this.preview(draft, hasWarning && !syntax)))) return;
      const { version } = await put(draft, new URLSearchParams({ author, comment, if_version: String(this.base.version) }));
      notice(`${path} was published as version ${version}.`);
      // The user may have left the editor during the request.
      if (!form.isConnected) return;
      clearDraft(form);
      await this.done(path);
    } catch (error) {
      this.report(error);
      this.selectLine(form, this.violations[0]?.line);
    }
  }

  /** @param {unknown} error */
  report(error) {
    const problem = error instanceof Problem ? error : null;
    this.violations = problem?.violations ?? [];
    this.draw();
    if (this.violations.length > 0) return;
    const isStale = problem?.code === 'other_version' && !this.base.isNew;
    notice(errorMessage(error) + (isStale ? ' Copy your changes, cancel, and edit the current version.' : ''), true);
  }

  /** @param {HTMLFormElement} form @param {number | undefined} line */
  selectLine(form, line) {
    const field = form.querySelector('textarea');
    if (!field || !line || this.form.isBase64) return;
    const lines = field.value.split('\n');
    const at = Math.min(line, lines.length) - 1;
    const start = lines.slice(0, at).reduce((sum, text) => sum + text.length + 1, 0);
    // Browsers scroll to a caret when a field gets the focus, but not to a selection.
    field.blur();
    field.setSelectionRange(start, start);
    field.focus();
    field.setSelectionRange(start, start + lines[at].length);
  }

  /** @param {Draft} draft @param {boolean} isUnchecked @returns {import('./ui.js').Question} */
  preview({ path, type, text, bytes }, isUnchecked) {
    const { base, form, syntax } = this;
    const binary = () =>
      toBase64(bytes) === form.text ? 'No difference.' : `The bytes differ. The new value has ${size(bytes.length)}.`;
    const parts = [
      isUnchecked &&
        h('p', { class: 'box warn' }, 'The server did not check the syntax in time, so the file may be malformed.'),
      syntax && h('p', { class: 'box warn' }, described(syntax), ' Programs may fail to read this file.'),
      h(
        'p',
        null,
        base.bytes
          ? `The draft is compared with ${base.version ? `version ${base.version}` : 'the current value'}.`
          : `The new value has the type ${type}.`,
      ),
      base.bytes && type !== base.type && h('p', { class: 'box warn' }, `The type changes from ${base.type} to ${type}.`),
      form.isBase64 ? h('p', null, binary()) : compared(base.bytes ? form.text : null, text.replaceAll('\r\n', '\n')),
    ];
    return { title: `Publish ${path}?`, text: parts, no: 'Keep editing', yes: 'Publish', isDanger: Boolean(syntax) };
  }
}

/** @param {string} path */
function suggestedType(path) {
  return formatOf('', path)?.type ?? DEFAULT_TYPE;
}

/** @param {SyntaxFault} fault */
function described({ format, line, message }) {
  const label = FORMATS.find(({ name }) => name === format)?.label ?? format;
  return `Invalid ${label} at line ${line}: ${message.replace(/\.$/, '')}.`;
}

/** @param {Draft} draft @param {string | URLSearchParams} query @returns {Promise<any>} */
async function put({ path, type, bytes }, query) {
  const options = { method: 'PUT', body: bytes, headers: { 'content-type': type } };
  try {
    const response = await request(`${configPath(path)}?${query}`, options);
    return { ...(await response.json()), hasWarning: response.headers.has('caucus-warning') };
  } catch (error) {
    // A validation changes nothing, so its outcome is never unknown.
    if (query !== 'validate' || !(error instanceof Problem) || (error.status > 0 && error.status < 500)) throw error;
    throw new Problem({
      title: 'the validation failed, so nothing was published',
      detail: error.status ? error.detail : error.title,
    });
  }
}
