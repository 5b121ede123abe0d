// @ts-check
/** Unit tests for the console modules that need no browser. */

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Problem, change, command } from '../../../router/console/src/assets/api.js';
import { field, percent, shown, textOf, toBase64, utf8 } from '../../../router/console/src/assets/bytes.js';
import { linePath } from '../../../router/console/src/assets/chart.js';
import { diff, unifiedLines } from '../../../router/console/src/assets/diff.js';
import { Editor } from '../../../router/console/src/assets/editor.js';
import { escaped, escapedParts } from '../../../router/console/src/assets/escapes.js';
import { RawJson, pretty, read } from '../../../router/console/src/assets/exact.js';
import { KeyView } from '../../../router/console/src/assets/key.js';
import { show as showLocks } from '../../../router/console/src/assets/locks.js';
import { ALL_KEYS, Permissions, recipeDirectory } from '../../../router/console/src/assets/permissions.js';
import { ConfigEditor } from '../../../router/console/src/assets/publish.js';
import { checkUnchanged, show as showQuotas } from '../../../router/console/src/assets/quotas.js';
import { schemaSection, withFormats } from '../../../router/console/src/assets/schema.js';
import { PathSearch } from '../../../router/console/src/assets/search.js';
import { session, signOut } from '../../../router/console/src/assets/session.js';
import { decode, editable } from '../../../router/console/src/assets/text.js';
import { age, latency, rate } from '../../../router/console/src/assets/units.js';
import { ConfigView } from '../../../router/console/src/assets/version.js';
import { click, find, installDocument } from './dom.js';

const { signal } = new AbortController();

/** Returns a seeded generator of integers, which keeps a test deterministic. @param {number} seed */
function generator(seed) {
  return (/** @type {number} */ below) => {
    seed = (seed * 48271) % 2147483647;
    return seed % below;
  };
}

test('raw JSON values are preserved exactly', () => {
  const value = '{"b": 12345678901234567890123, "a": [1.10, "]\\"}"], "1": null}';
  const found = read(`{"items":[{"key":"/a","value":${value} ,"revision":7},{"value":-0.50}],"more":false,"none":{}}`, [
    'value',
  ]);
  assert.deepEqual(
    found.items.map((/** @type {any} */ item) => item.value),
    [new RawJson(value), new RawJson('-0.50')],
  );
  assert.equal(found.items[0].revision, 7);
  assert.equal(found.more, false);
  assert.throws(() => read('{"value": [1, 2', ['value']));
});

test('pretty-printing changes only whitespace', () => {
  for (const json of ['{"a":[1,{},[],"x, {y"],"b":{"c":null}}', '[]', '"a"', '-1']) {
    assert.equal(pretty(json), JSON.stringify(JSON.parse(json), null, 2));
  }
  assert.equal(pretty('[1.10]'), '[\n  1.10\n]');
});

test('both texts can be reconstructed from their diff', () => {
  const next = generator(7);
  const text = () => Array.from({ length: next(12) }, () => 'abcd'[next(4)]).join('\n');
  for (let round = 0; round < 2000; round += 1) {
    const [from, to] = [text(), text()];
    const lines = diff(from, to);
    const side = (/** @type {string} */ kind) =>
      lines.filter((line) => line.kind === ' ' || line.kind === kind).map((line) => line.text);
    assert.equal(side('-').join('\n'), from);
    assert.equal(side('+').join('\n'), to);
  }
  const [one, other] = ['a', 'b'].map((mark) => Array.from({ length: 5000 }, (_, line) => mark + line).join('\n'));
  assert.equal(diff(one, other).length, 10_000);
});

test('keys are bytes', () => {
  const key = field({ key64: '/3g=' }, 'key');
  assert.equal(textOf(key), null);
  assert.equal(percent(key), '%ff%78');
  assert.equal(shown(key), '\\xffx');
  assert.equal(percent(field({ key: '/é ?' }, 'key')), '%2F%C3%A9%20%3F');
});

test('a chart has gaps where data is missing', () => {
  const axis = { times: [10, 20, 30, 40, 70, 80], end: 100, span: 100, step: 10 };
  assert.equal(linePath(axis, [1, 0, null, 1, 1, 1], 1).replace(/[^ML]/g, ''), 'MLMML');
});

test('rates and durations have units', () => {
  assert.deepEqual([null, 0, 0.25, 999.9, 123_456].map(rate), ['–', '0', '0.25', '1k', '123k']);
  assert.deepEqual([null, 0.8, 999.9, 1203].map(latency), ['–', '0.8 ms', '1 s', '1.2 s']);
  assert.deepEqual([-5, 119_999, 120_000, 7_200_000, 3e8].map(age), ['0 s', '119 s', '2 min', '2 h', '3 days']);
});

test('the first directory contains the readable keys', () => {
  /** @type {[object[], string][]} */
  const cases = [
    [ALL_KEYS, ''],
    [[{ prefix: '/app/' }], '/app/'],
    [[{ prefix: '/app/' }, { prefix: '/@lock/app/' }, { prefix: '/log/', access: 'write' }], '/app/'],
    [[{ prefix: '/teams/a/' }, { prefix: '/teams/b/' }], '/teams/'],
    [[{ prefix: '/app/web-' }], '/app/'],
    [[{ key: '/app/mode' }], '/app/'],
    [[{ from: '/app/m' }], ''],
    [[{ prefix: '/@lock/app/' }], '/@lock/app/'],
  ];
  for (const [granted, home] of cases) {
    const permissions = granted.map((permission) => ({ access: 'read', ...permission }));
    assert.equal(shown(new Permissions('none', permissions).home()), home);
  }
});

test('a recipe requires read permission on a whole object', () => {
  const reads = (/** @type {string} */ prefix) => new Permissions('none', [{ access: 'read', prefix }]).canReadRecipe('lock');
  assert.deepEqual(['', '/@lock/a', '/@lock/a/', '/@lock/a/b', '/a/'].map(reads), [true, true, true, false, false]);
  assert.deepEqual(recipeDirectory('lock', 'a/b%2F'), utf8('/@lock/a%2Fb%252F/'));
});

test('publishing requires no write permission on schemas', () => {
  const writes = [...'vhm'].map((part) => ({ access: 'write', prefix: `/@config/app/${part}/` }));
  const publisher = new Permissions('none', [{ access: 'read', prefix: '/@config/' }, ...writes]);
  assert.deepEqual([publisher.canPublish('app'), publisher.canPublish('other')], [true, false]);
});

test('effective permissions match a check of each permission', () => {
  const next = generator(11);
  const key = () => Buffer.from(Array.from({ length: 1 + next(3) }, () => [0, 47, 48, 255][next(4)]));
  /** @param {Buffer} key @param {Buffer} prefix */
  const startsWith = (key, prefix) => key.subarray(0, prefix.length).equals(prefix);
  const permission = () => {
    const [low, high] = [key(), key()].sort(Buffer.compare);
    /** @type {(Record<string, any> & {has: (key: Buffer) => boolean})[]} */
    const scopes = [
      { key64: toBase64(low), has: (key) => key.equals(low) },
      { prefix64: toBase64(high), has: (key) => startsWith(key, high) },
      { from64: toBase64(low), to64: toBase64(high), has: (key) => key.compare(low) >= 0 && key.compare(high) < 0 },
    ];
    return { access: ['read', 'write', 'readwrite'][next(3)], ...scopes[next(3)] };
  };
  for (let round = 0; round < 5000; round += 1) {
    const [granted, probe, prefix] = [Array.from({ length: next(6) }, permission), key(), key().subarray(1)];
    const [reads, writes] = ['read', 'write'].map((word) =>
      granted.some(({ access, has }) => access.includes(word) && has(probe)),
    );
    const effective = new Permissions('none', granted);
    assert.equal(effective.canRead(probe), reads);
    assert.equal(effective.canEdit(probe), reads && writes);
    const ranges = effective.readable(prefix);
    const isListed = ranges.some(({ start, end }) => probe.compare(start) >= 0 && (!end.length || probe.compare(end) < 0));
    assert.equal(isListed, reads && startsWith(probe, prefix));
    if (effective.canReadAll(prefix) && startsWith(probe, prefix)) assert.ok(reads);
  }
});

test('invisible characters become escapes, and visible text stays', () => {
  assert.equal(escaped('a\u202eb\x00\x1b\x85\u2066\n\t'), 'a\\u202eb\\u0000\\u001b\\u0085\\u2066\\n\\t');
  assert.equal(escaped('\ufeffad\u200dminé\u00ad'), '\\ufeffad\\u200dminé\\u00ad');
  assert.equal(escaped('a\u{e0041}\u{e0042}'), 'a\\udb40\\udc41\\udb40\\udc42');
  for (const text of ['', 'Zürich 東京', '👩\u200d💻 ❤\ufe0f', 'می\u200cروم', 'a\\nb']) assert.equal(escaped(text), text);
  assert.deepEqual(escapedParts('a\r\n\tb\rc\u200e\n', true), ['a\r\n\tb', '\\r', 'c', '\\u200e', '\n']);
});

test('a follower offers no edits', () => {
  const permissions = new Permissions('admin', ALL_KEYS, true);
  const key = utf8('/a');
  assert.deepEqual([permissions.canRead(key), permissions.canEdit(key), permissions.canAdminister()], [true, false, false]);
});

test('a name never becomes an option or a second command', async (context) => {
  assert.equal(command`caucus backup list ${'/a b;c'} ${2}`, "caucus backup list '/a b;c' 2");
  for (const name of ['--prefix', utf8('-x'), 'a\0', Uint8Array.of(255)]) assert.equal(command`caucus kv del ${name}`, null);
  installDocument(context);
  new KeyView(utf8('--prefix'), signal, () => {}).drawn(() => {});
  assert.doesNotMatch((await find('p', 'Command-line equivalent')).textContent, /caucus kv/);
});

test('a changed line is never a header of its diff', () => {
  const kinds = unifiedLines('@@ -1 +1 @@\n---verbose\n+++count\n').map(({ kind }) => kind);
  assert.deepEqual(kinds, ['…', '-', '+']);
});

/** @param {import('node:test').TestContext} context @param {(path: string, init: any) => unknown} respond */
function serve(context, respond) {
  context.mock.method(globalThis, 'fetch', async (/** @type {string} */ path, /** @type {any} */ init) =>
    Response.json(respond(path, init)),
  );
}

const page = (query = '') => ({ root: document.body, params: new URLSearchParams(query), signal, setTitle() {} });

test('a draft starts from the current value, and depends on its version', async (context) => {
  serve(context, (path, { headers }) => {
    if (path.endsWith('?raw') && headers['if-match'] === '"1"') return 'old';
    return path.includes('history') ? { versions: [{ version: 2 }] } : { value: 'old', version: 1 };
  });
  const view = new ConfigView('app/a', 'app/', signal, () => {});
  installDocument(context);
  await view.load();
  await view.edit();
  assert.deepEqual([view.editor?.form.text, view.editor?.base.version], ['"old"', 1]);
});

test('a rollback to a deletion says that it deletes the value', async (context) => {
  serve(context, () => ({ same: false, unified: '' }));
  installDocument(context);
  const versions = [{ version: 3 }, { version: 2, deleted: true }];
  void Object.assign(new ConfigView('app/a', 'app/', signal, () => {}), { entry: { version: 3 }, versions }).rollback(2);
  await find('dialog', 'the rollback deletes the current value');
});

test('a text is saved in the charset of its new type', () => {
  const [latin, unicode] = ['text/html; charset=iso-8859-1', 'text/html; charset=utf-8'];
  assert.deepEqual(editable(utf8(''), 'application/json').read('é', latin), Uint8Array.of(0xe9));
  assert.deepEqual(editable(Uint8Array.of(0xe9), latin).read('é', unicode), utf8('é'));
  assert.deepEqual(editable(Uint8Array.of(0xe9), latin).read('é', 'text/html'), utf8('é'));
  assert.deepEqual(editable(Uint8Array.of(0xe9), latin).read('é€'), Uint8Array.of(0xe9, 0x80));
  assert.deepEqual(editable(utf8('')).read('я', 'text/html; charset=koi8-r'), Uint8Array.of(0xd1));
  assert.throws(() => editable(utf8('')).read('a', 'text/html; charset=ebcdic'), /unknown/);
});

test('a stale draft gets advice', async (context) => {
  installDocument(context);
  const ignore = () => {};
  new ConfigEditor({ path: 'app/a', version: 1 }, ignore, ignore).report(new Problem({ code: 'other_version' }));
  await find('span', 'Copy your changes');
});

test('any bytes survive an editor without changes', () => {
  const next = generator(13);
  const pieces = [
    [10],
    [13, 10],
    [13],
    [0xef, 0xbb, 0xbf],
    [0xc3, 0xa9],
    [0xff, 0xfe],
    [0xe9],
    [0x80],
    [0x81],
    [0],
    [97],
    [32],
  ];
  const charsets = ['ISO-8859-1', 'iso-8859-3', 'shift_jis', 'utf-16', 'ebcdic'];
  const types = ['', 'text/x-java-properties', ...charsets.map((charset) => `text/html; charset=${charset}`)];
  for (let round = 0; round < 3000; round += 1) {
    const bytes = Uint8Array.from(Array.from({ length: next(8) }, () => pieces[next(pieces.length)]).flat());
    const { text, read } = editable(bytes, types[next(types.length)]);
    assert.doesNotMatch(text, /\r/);
    assert.deepEqual(read(text), bytes);
  }
});

test('an edit keeps the endings of the other lines', () => {
  for (const [stored, typed, expected] of [
    ['a\r\nb', 'z\na\nb\nc\n', 'z\r\na\r\nb\r\nc\r\n'],
    ['a\r\nb\nc\r\nd\n', 'a\nB\nc\nnew\nd\n', 'a\r\nB\nc\r\nnew\r\nd\n'],
    ['a\r\nb\nc\n', 'b\nc', 'b\nc'],
    ['\ufeffa\n', 'z\na\n', '\ufeffz\na\n'],
  ]) {
    assert.equal(textOf(editable(utf8(stored)).read(typed)), expected);
  }
});

test('a Latin-1 file rejects other characters with their line', () => {
  const { read } = editable(Uint8Array.of(0xe9), 'text/x-java-properties; charset=iso-8859-1');
  assert.deepEqual(read('ü'), Uint8Array.of(0xfc));
  assert.throws(() => read('é\n😀'), /line 2 contains "😀".*\\ud83d\\ude00/);
});

test('an encoding is declared or marked, and never guessed', () => {
  /** @type {[bytes: number[], type: string, text: string | undefined][]} */
  const cases = [
    [[0xc3, 0xa9], '', 'é'],
    [[0xc3, 0xa9], 'text/plain; charset=iso-8859-1', 'é'],
    [[0xe9], 'text/x-java-properties; charset="ISO-8859-1"', 'é'],
    [[0xff, 0xfe, 0xe9, 0], '', '\ufeffé'],
    [[0xfe, 0xff, 0, 0xe9], 'text/html; charset=UTF-16', '\ufeffé'],
    [[0xc3, 0xa9, 0xe9], 'text/x-java-properties', undefined],
  ];
  for (const [bytes, type, text] of cases) assert.equal(decode(Uint8Array.from(bytes), type)?.text, text);
  assert.ok(editable(Uint8Array.of(0xe9), 'text/x-java-properties').isBase64);
});

test('a declaration changes no other token of a schema', () => {
  const schema = pretty('{"maximum":12345678901234567890.0,"__proto__":{},"properties":{"x-caucus-formats":{}}}');
  const declared = withFormats(schema, ['yaml']);
  assert.deepEqual(JSON.parse(declared)['x-caucus-formats'], ['yaml']);
  assert.equal(withFormats(declared, []), schema);
  assert.equal(withFormats('{"broken"', ['yaml']), '{"broken"');
});

test('each step of a search is bounded, and resumes after the previous one', async (context) => {
  let requests = 0;
  serve(context, (path) => {
    assert.equal(new URL(path, 'http://localhost').searchParams.get('after'), requests ? `app/${requests}` : null);
    requests += 1;
    return requests < 30 ? { paths: [], next: `app/${requests}` } : { paths: ['app/last'] };
  });
  const search = new PathSearch('app/', 'last', signal);
  await Promise.all([search.advance(), search.advance()]);
  assert.deepEqual([requests, search.isComplete], [20, false]);
  await search.advance();
  assert.deepEqual([search.paths, search.isComplete], [['app/last'], true]);
});

test('an edit keeps the lease of its revision', async (context) => {
  serve(context, () => ({ revision: 8 }));
  installDocument(context);
  const draw = () => void view.editor?.drawn();
  const view = Object.assign(new KeyView(utf8('/a'), signal, draw), { record: { revision: 7, lease: 'a' } });
  view.buttons(draw);
  await click('Edit');
  await find('button', 'Save');
  assert.deepEqual([view.editor?.found?.revision, view.editor?.found?.lease], ['8', '']);
});

test('a page of history is added once', async (context) => {
  serve(context, () => ({ changes: [{ revision: 3 }] }));
  const view = Object.assign(new KeyView(utf8('/a'), signal, () => {}), { below: 4 });
  await Promise.all([view.older(), view.older()]);
  assert.equal(view.changes.length, 1);
});

test('a forced release names the displayed token', async (context) => {
  /** @type {unknown[]} */
  const bodies = [];
  serve(context, (_, { body }) => {
    if (body) bodies.push(JSON.parse(body));
    return { items: [], prefixes: [], holders: [{ key: 'k', token: 7, lease: 'a' }], waiters: [] };
  });
  installDocument(context);
  void showLocks(page('name=a'));
  await click('Force release');
  (await find('dialog', 'Force-release the lock?')).close('yes');
  await find('span', 'was released');
  assert.deepEqual(bodies, [{ key: 'k', token: 7 }]);
});

test('a form does not overwrite a changed quota', async (context) => {
  const quota = { prefix: '/a/', keys: 5 };
  serve(context, () => ({ quotas: [quota] }));
  await checkUnchanged(utf8('/a/'), { keys: 5 });
  await checkUnchanged(utf8('/b/'));
  await assert.rejects(checkUnchanged(utf8('/a/'), { keys: 4 }), /has changed/);
  await assert.rejects(checkUnchanged(utf8('/a/')), /already has/);
  installDocument(context);
  void showQuotas(page());
  await click('Edit');
  quota.keys = 6;
  await (await find('form', 'Save')).onsubmit({ preventDefault() {} });
  await find('span', 'has changed');
});

test('a form does not overwrite a changed schema', async (context) => {
  /** @type {string[]} */
  const conditions = [];
  context.mock.method(globalThis, 'fetch', async (/** @type {string} */ _, /** @type {any} */ { method, headers }) => {
    conditions.push(`${method} ${headers['if-match'] ?? headers['if-none-match']}`);
    return Response.json({ code: 'condition_failed' }, { status: 412 });
  });
  for (const shown of [null, { path: 'app/*/a', schema: new RawJson('{}'), revision: 7 }]) {
    installDocument(context);
    schemaSection({ path: 'app/b/a', type: '' }, shown, true, () => {});
    await click(shown ? 'Edit the schema' : 'Add a schema');
    await (await find('form', 'Save')).onsubmit({ preventDefault() {} });
    await find('span', 'has changed the schema');
    context.mock.timers.reset();
  }
  await click('Delete the schema');
  (await find('dialog', 'Delete the schema of')).close('yes');
  await new Promise(setImmediate);
  assert.deepEqual(conditions, ['PUT *', 'PUT "7"', 'DELETE "7"']);
});

test('a write that fails at a proxy has an unknown outcome', async (context) => {
  const bodies = ['timeout', '{"message": "timeout"}', '{"outcome": "not_applied"}'];
  context.mock.method(globalThis, 'fetch', async () => new Response(bodies.shift(), { status: 504 }));
  for (const outcome of ['unknown', 'unknown', 'not_applied']) {
    await assert.rejects(change('POST', '/v1/groups'), { status: 504, outcome });
  }
});

test('a failed sign-out is reported', async (context) => {
  context.mock.method(globalThis, 'fetch', () => Promise.reject(new TypeError('no connection')));
  const report = context.mock.fn();
  session.addEventListener('signouterror', report, { once: true });
  await signOut();
  assert.equal(report.mock.callCount(), 1);
});

test('a double click submits a form once', async (context) => {
  installDocument(context);
  const save = context.mock.fn();
  for (const view of [
    new Editor(null, utf8('/a'), signal, () => {}),
    new ConfigEditor(
      { path: 'app/', version: 0 },
      () => {},
      () => {},
    ),
  ]) {
    Object.assign(view, { save, publish: save });
    const submit = () => view.drawn().onsubmit(new Event('submit'));
    await Promise.all([submit(), submit()]);
    await submit();
  }
  assert.equal(save.mock.callCount(), 4);
});
