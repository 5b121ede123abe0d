// @ts-check
/** The steps that check what a page displays: invisible characters, long text, filters and follower mode. */

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import { click, open, sees, send, visit } from './browser.js';
import { start } from './cluster.js';

/** @typedef {import('playwright-core').Page} Page */

/** A browser would display this name as `acb`. Every page reports an unescaped override as a complaint. */
const [REVERSED, ESCAPED] = ['a\u202ebc', 'a\\u202ebc'];
const LONG = 'w'.repeat(200);

/** @param {string} method @param {string} url @param {unknown} body */
function write(method, url, body) {
  const headers = { 'content-type': 'application/json', 'idempotency-key': crypto.randomUUID() };
  return send(url, { method, body: JSON.stringify(body), headers });
}

/** Asserts that neither the page nor a table needs horizontal scrolling. @param {Page} page */
async function fits(page) {
  const overflow = (/** @type {Element[]} */ all) => all.filter((it) => it.scrollWidth > it.clientWidth + 1).length;
  assert.equal(await page.locator('html, .scroll').evaluateAll(overflow), 0, page.url());
}

/** @param {Page} page @param {string} node */
export async function seesInvisibleCharacters(page, node) {
  const [name, text] = [encodeURIComponent(REVERSED), REVERSED + LONG];
  await write('POST', `${node}/v1/locks/${name}/acquire`, { ttl: 600, owner: text });
  await write('POST', `${node}/v1/elections/${name}/campaign`, { ttl: 600, value: text });
  await write('POST', `${node}/v1/topics/${name}/message`, text);
  await write('PUT', `${node}/v1/services/odd/${name}`, { address: 'localhost', port: 1, ttl: 600, metadata: { text } });
  await page.setViewportSize({ width: 1360, height: 800 });
  for (const [title, link] of [
    ['Locks', ESCAPED],
    ['Elections', ESCAPED],
    ['Topics', ESCAPED],
    ['Services', 'odd'],
  ]) {
    await visit(page, title);
    await page.getByRole('link', { name: link, exact: true }).click();
    await page
      .getByRole('region', { name: link })
      .getByText(ESCAPED + LONG.slice(0, 100))
      .waitFor();
    await fits(page);
  }

  const value = `${REVERSED}\n\tb`;
  for (const key of [REVERSED, ESCAPED, 'a\nb', 'a\x01b']) {
    const init = { method: 'PUT', body: value, headers: { 'content-type': 'text/plain' } };
    await send(`${node}/v1/kv/${encodeURIComponent(`/odd/${key}`)}`, init);
  }
  await page.goto(new URL('#keys?dir=/odd/', page.url()).href);
  await sees(page, 'a\\nb');
  assert.deepEqual(await page.locator('.keys a').allTextContents(), ['a\\u0001b', 'a\\nb', ESCAPED, ESCAPED]);
  assert.deepEqual(await page.locator('.keys mark').allTextContents(), ['\\u0001', '\\n', '\\u202e']);
  await page.locator('.keys a').last().click();
  assert.equal(await page.getByRole('region', { name: 'Value', exact: true }).textContent(), `${ESCAPED}\n\tb`);
  await sees(page, "caucus kv get $'/odd/a\\xe2\\x80\\xaebc'");
  await click(page, 'Edit');
  await sees(page, 'The value contains invisible characters: \\u202e');
  assert.equal(await page.locator('textarea').inputValue(), value);
  await click(page, 'Cancel');
}

/** @param {Page} page @param {string} node */
export async function filtersServices(page, node) {
  for (const [path, status, tag] of [
    ['web/one', 'passing', 'blue'],
    ['web/two', 'critical', 'green'],
    [`web/${LONG}`, 'passing', 'w'.repeat(63)],
    ['db/one', 'critical', 'blue'],
  ]) {
    const address = `${'host-name.'.repeat(20)}example`;
    await write('PUT', `${node}/v1/services/${path}`, { address, port: 80, ttl: 600, status, tags: [tag], metadata: { LONG } });
  }
  /** Waits until the first column has exactly these names. @param {...string} names */
  const lists = (...names) =>
    page.waitForFunction(
      (wanted) => [...document.querySelectorAll('td:first-child')].map((cell) => cell.textContent).join() === wanted,
      names.join(),
    );
  await visit(page, 'Services');
  await lists('db', 'odd', 'web');
  await page.getByLabel('Health').selectOption('critical');
  await lists('db', 'web');
  // One instance must match both filters.
  await page.getByLabel('Tag').selectOption('blue');
  await lists('db');
  await page.getByLabel('Health').selectOption('');
  await lists('db', 'web');
  await page.getByRole('link', { name: 'web', exact: true }).click();
  await lists('one');
  await sees(page, '1 of 3 instances');
  await page.getByLabel('Tag').selectOption('');
  await lists('one', 'two', LONG);
  await fits(page);
}

/** @param {Page} page */
export async function seesResourceUsage(page) {
  await visit(page, 'Hot keys');
  // The data is a few megabytes, which the nodes have not flushed.
  await page
    .locator('[data-head="Estimated size"]')
    .getByText(/[KM]iB/)
    .nth(3)
    .waitFor();
  for (const title of ['Traffic', 'Cluster']) {
    await visit(page, title);
    await page.locator('[data-head="CPU"]').getByText(/\d%/).nth(2).waitFor();
    await page
      .locator('[data-head="Memory"]')
      .getByText(/\d [MG]iB/)
      .nth(2)
      .waitFor();
  }
  await page.locator('a.node').first().click();
  await page.getByRole('img', { name: /^Memory: peak [\d.]+ [MG]iB/ }).waitFor();
}

/** A standby shows its source, and offers no write. @param {string} program @param {string} primary */
export async function seesAStandby(program, primary) {
  const standby = await start(program, 1);
  const follow = (/** @type {string[]} */ ...args) =>
    promisify(execFile)(program, ['--endpoints', standby.nodes[0], 'follow', ...args]);
  try {
    await follow('caucus', '--from', primary, '--wait');
    const page = await open(standby.nodes[0]);
    await sees(page, 'This cluster is not a primary.');
    const section = page.getByRole('region', { name: 'Follower mode' });
    await section.getByText(`caucus at ${primary}`).waitFor();
    await section.getByText('following', { exact: true }).waitFor();
    for (const name of ['lag', 'recovery point age']) {
      const value = section.locator(`dt:text-is("${name}") + dd`);
      await value.filter({ hasText: /^(over 1 s|[\d.]+ m?s)$/ }).waitFor();
    }
    await visit(page, 'Services');
    await page.getByRole('link', { name: 'db', exact: true }).click();
    await sees(page, 'heartbeat every');
    assert.deepEqual(await page.locator('main button').allTextContents(), []);
    await sees(page, 'This cluster is read-only');
    await visit(page, 'Roles');
    await sees(page, 'all keys');
    assert.deepEqual(await page.locator('main button').allTextContents(), []);
    await page.close();
    await follow('stop');
  } finally {
    await standby.stop();
  }
}
