// @ts-check
/** The steps for configuration files: encodings, syntax errors, previews, schemas, the search and drafts. */

import assert from 'node:assert/strict';

import { HOSTILE, agree, click, open, provoked, saw, sees, send, visit } from './browser.js';

/** @typedef {import('playwright-core').Page} Page */

const PREVIEW = 'Preview and publish';

/** @param {string} node @param {string} path @param {string} type @param {BodyInit} body */
function publish(node, path, type, body) {
  const headers = { 'content-type': type, 'idempotency-key': crypto.randomUUID() };
  return send(`${node}/v1/config/${path}`, { method: 'PUT', body, headers });
}

/** @param {Page} page @param {string} path */
async function edit(page, path) {
  await page.goto(new URL(`#config?path=${path}`, page.url()).href);
  await page.getByRole('heading', { name: path, exact: true }).waitFor();
  await click(page, 'New version');
  return page.locator('textarea');
}

/** Waits for a diff in a dialog, and returns its changed lines. @param {Page} page */
async function changedLines(page) {
  await page.locator('dialog .diff').waitFor();
  return page.locator('dialog .diff :is(del, ins)').allTextContents();
}

/** @param {Page} page @param {string} node */
export async function preservesFiles(page, node) {
  /** @type {[path: string, type: string, text: string, encoding: BufferEncoding, line: string][]} */
  const files = [
    ['files/windows.yaml', 'application/yaml', '\ufeffname: é\r\nsize: 5\r\n', 'utf8', 'size: 5'],
    [
      'files/legacy.properties',
      'text/x-java-properties; charset=iso-8859-1',
      'name=Zürich\r\nsize=5\nlast=1',
      'latin1',
      'size=5',
    ],
    ['files/spaced', 'application/json; charset=utf-8', '\n{\n "size": 5\n}\n', 'utf8', ' "size": 5'],
  ];
  for (const [path, type, text, encoding, line] of files) {
    await publish(node, path, type, Buffer.from(text, encoding));
    const field = await edit(page, path);
    await field.fill((await field.inputValue()).replace('5', '6'));
    await click(page, PREVIEW);
    assert.deepEqual(await changedLines(page), [`- ${line}`, `+ ${line.replace('5', '6')}`]);
    await agree(page, 'Publish');
    await page.getByRole('button', { name: 'Differences of version 2' }).waitFor();
    const stored = await fetch(`${node}/v1/config/${path}?raw`, { headers: { connection: 'close' } });
    assert.deepEqual(Buffer.from(await stored.arrayBuffer()), Buffer.from(text.replace('5', '6'), encoding));
    assert.equal(JSON.parse(await send(`${node}/v1/config/${path}`, {})).content_type, type);
  }
  await page.getByRole('link', { name: 'legacy.properties' }).click();
  await page.getByRole('region', { name: 'Value', exact: true }).getByText('Zürich').waitFor();
  await click(page, 'Differences of version 2');
  assert.deepEqual(await changedLines(page), ['- size=5', '+ size=6']);
  await agree(page, 'Close');
}

/** @param {Page} page @param {string} node */
export async function refusesASyntaxError(page, node) {
  const valid = Array.from({ length: 60 }, (_, at) => `key${at} = ${at}\n`).join('');
  await page.getByRole('link', { name: 'New value' }).click();
  await page.locator('input[name=path]').fill('files/app.toml');
  assert.equal(await page.locator('input[name=type]').inputValue(), 'application/toml');
  const field = page.locator('textarea');
  await field.fill(valid.replace('key30 = 30', 'key30 = = 30'));
  await field.evaluate((area) => area.scrollTo(0, 0));
  await click(page, PREVIEW);
  await page.getByRole('alert').getByText('Invalid TOML at line 31').waitFor();
  const selection = (/** @type {HTMLTextAreaElement} */ area) => [
    area.value.slice(area.selectionStart, area.selectionEnd),
    area.scrollTop > 0,
  ];
  assert.deepEqual(await field.evaluate(selection), ['key30 = = 30', true]);
  assert.equal(await page.getByRole('dialog').count(), 0);
  await click(page, 'Ignore the syntax error');
  await page.getByRole('dialog').getByText('Invalid TOML at line 31').waitFor();
  await agree(page, 'Keep editing');
  assert.deepEqual(JSON.parse(await send(`${node}/v1/config/files/?search=app.toml`, {})).paths, []);
  await click(page, 'Ignore the syntax error');
  await agree(page, 'Publish');
  await saw(/files\/app\.toml was published as version 1/);
  await page.getByRole('region', { name: 'Value', exact: true }).getByText('key30 = = 30').waitFor();
}

/** @param {Page} page */
export async function declaresASchemaForYaml(page) {
  await page.getByRole('link', { name: 'windows.yaml' }).click();
  await page.getByRole('heading', { name: 'files/windows.yaml' }).waitFor();
  await click(page, 'Add a schema');
  assert.ok(await page.getByRole('checkbox', { name: 'YAML' }).isChecked());
  await page.getByRole('checkbox', { name: 'TOML' }).check();
  await page.locator('dialog textarea').fill('{"properties": {"size": {"maximum": 6}}}');
  await page.keyboard.press('Escape');
  await agree(page, 'Keep editing');
  await agree(page, 'Save');
  await sees(page, 'also validates these formats: YAML, TOML.');
  await click(page, 'Edit the schema');
  await page.getByRole('checkbox', { name: 'TOML' }).uncheck();
  await agree(page, 'Save');
  await sees(page, 'also validates these formats: YAML.');
  await click(page, 'New version');
  await page.locator('textarea').fill('name: a\nsize: 7\n');
  provoked.add(422);
  await click(page, PREVIEW);
  await page.getByRole('alert').getByText('Line 2, /size').waitFor();
  provoked.delete(422);
  await click(page, 'Cancel');
  await agree(page, 'Discard');
}

/** A long history does not push the differences out of view. @param {Page} page @param {string} node */
export async function seesDifferences(page, node) {
  for (let version = 1; version <= 20; version += 1) await publish(node, 'files/busy', 'text/plain', `${version}\n`.repeat(99));
  await page.getByRole('link', { name: 'busy' }).click();
  await click(page, 'Differences of version 20');
  assert.equal((await changedLines(page)).length, 2 * 99);
  const isInView = (/** @type {Element} */ element) => {
    const { top, bottom } = element.getBoundingClientRect();
    return top >= 0 && bottom <= innerHeight;
  };
  for (const part of ['h2', '.diff', 'button']) assert.ok(await page.locator(`dialog ${part}`).evaluate(isInView), part);
  await agree(page, 'Close');
}

/** @param {Page} page @param {string} node */
export async function searchesPaths(page, node) {
  for (const namespace of ['shop', 'shop2']) {
    const set = Array.from({ length: 60 }, (_, at) => ({ path: `${namespace}/${at}/Pool`, value: at }));
    const headers = { 'idempotency-key': `search-${namespace}` };
    await send(`${node}/v1/config`, { method: 'POST', body: JSON.stringify({ set }), headers });
  }
  const search = async (/** @type {string} */ text) => {
    await page.getByLabel('Path contains').fill(text);
    await click(page, 'Search');
  };
  const results = page.getByRole('table', { name: 'Matching paths' }).getByRole('link');
  await search('YAML');
  await results.first().waitFor();
  assert.deepEqual(await results.allTextContents(), ['files/windows.yaml']);
  await page.getByRole('link', { name: 'all namespaces' }).click();
  await page.getByRole('link', { name: 'shop2', exact: true }).waitFor();
  assert.equal(await page.getByLabel('Path contains').inputValue(), '');
  await search(HOSTILE);
  await sees(page, 'No path matches.');
  await search('pool');
  await page.getByRole('button', { name: 'Search further' }).waitFor();
  assert.equal(await results.count(), 100);
  await click(page, 'Search further');
  await page.getByRole('button', { name: 'Search further' }).waitFor({ state: 'detached' });
  assert.equal(new Set(await results.allTextContents()).size, 121);
  await results.getByText('shop/7/Pool').click();
  await page.getByRole('heading', { name: 'shop/7/Pool' }).waitFor();
  await results.getByText('app/pool').waitFor();
}

/** @param {string} node */
export async function keepsADraft(node) {
  const page = await open(node);
  await visit(page, 'Keys');
  const field = await edit(page, 'app/pool');
  const { hash } = new URL(page.url());
  await field.fill('draft');
  const keep = async () => {
    await agree(page, 'Keep editing');
    await page.waitForFunction((wanted) => location.hash === wanted, hash);
    assert.equal(await field.inputValue(), 'draft');
  };
  await page.locator('#nav').getByRole('link', { name: 'Locks' }).click();
  await keep();
  await page.goBack();
  await keep();
  await click(page, 'Cancel');
  await keep();
  for (const leave of [() => page.evaluate(() => location.reload()), () => page.close({ runBeforeUnload: true })]) {
    const decline = async (/** @type {import('playwright-core').Dialog} */ prompt) => {
      assert.equal(prompt.type(), 'beforeunload');
      await prompt.dismiss();
    };
    await Promise.all([page.waitForEvent('dialog').then(decline), leave()]);
    assert.equal(await field.inputValue(), 'draft');
  }
  // The declined navigations have left the history as it was.
  await page.goBack();
  await agree(page, 'Discard');
  await page.getByRole('heading', { name: 'Keys', level: 1 }).waitFor();
  // An editor without changes causes no warning.
  await (await edit(page, 'app/pool')).waitFor();
  await visit(page, 'Locks');
  await page.close();
}
