// @ts-check
/** The steps of an operator: traffic, hot keys, slow requests, events and the page of a node. */

import assert from 'node:assert/strict';

import { HOSTILE, row, sees, send, visit } from './browser.js';
import { NODE_NAME } from './cluster.js';

/** @typedef {import('playwright-core').Page} Page */

/** Loads one node, and finds the load in the console of another. @param {Page} page @param {string} node the URL of node 3 */
export async function findsLoad(page, node) {
  const key = `/hot/${HOSTILE}`;
  let isDone = false;
  const load = async () => {
    while (!isDone) await send(`${node}/v1/kv/${encodeURIComponent(key)}`, { method: 'PUT', body: 'x' });
  };
  const inspect = async () => {
    await visit(page, 'Traffic');
    await page.getByLabel('Period').selectOption('300');
    await page.getByRole('img', { name: /^Throughput: peak [\d.]*[1-9]/ }).waitFor();
    await row(page, `3 (${NODE_NAME})`).locator('[data-head="Requests/s"]').getByText(/[1-9]/).waitFor();
    await visit(page, 'Slow requests');
    await page.getByLabel('Node').selectOption('3');
    await row(page, key).getByText('PUT /v1/kv/{key}').first().waitFor();
    await visit(page, 'Hot keys');
    await page.getByRole('link', { name: key, exact: true }).first().waitFor();
  };
  await Promise.all([load(), load(), inspect().finally(() => (isDone = true))]);
}

/** @param {Page} page @param {string} node */
export async function filtersEvents(page, node) {
  const events = (/** @type {string} */ category) => page.locator('.timeline .category').getByText(category).first();
  await visit(page, 'Events');
  const prefix = '/<img src=x>/';
  await send(`${node}/v1/splits`, { method: 'POST', body: JSON.stringify({ action: 'split', prefix, at: [`${prefix}m`] }) });
  await sees(page, prefix);
  await events('election').waitFor();
  await page.getByLabel('Category').selectOption('move');
  await events('election').waitFor({ state: 'detached' });
  await sees(page, /group 4/i);
  await page.goBack();
  await events('election').waitFor();
  assert.equal(await page.getByLabel('Category').inputValue(), '');
}

/**
 * After a burst of writes, the keys page polls and paginates, and the live changes page keeps the latest changes.
 * @param {Page} page
 * @param {Page} other
 * @param {string} node
 */
export async function browsesABusyDirectory(page, other, node) {
  await visit(other, 'Live changes');
  await other.getByText('live', { exact: true }).waitFor();
  await page.goto(new URL('#keys?dir=/busy/', page.url()).href);
  await page.getByText('live', { exact: true }).waitFor();
  const then = Array.from({ length: 250 }, (_, at) => ({ put: { key: `/busy/${1000 + at}-${'x'.repeat(300)}`, value: '' } }));
  await send(`${node}/v1/txn`, { method: 'POST', body: JSON.stringify({ then }) });
  await sees(page, 'polling');
  await send(`${node}/v1/kv/%2Fbusy%2F0-later`, { method: 'PUT', body: '' });
  await sees(page, '0-later');
  assert.equal(await page.locator('.keys li').count(), 200);
  await page.getByRole('link', { name: 'Next page' }).click();
  await sees(page, '1249-');
  assert.equal(await page.locator('.keys li').count(), 51);
  await other.locator('tbody tr').first().getByText('0-later').waitFor();
  assert.equal(await other.locator('tbody tr').count(), 200);
}

/** @param {Page} page @param {() => void} kill kills node 3 */
export async function seesANodeFail(page, kill) {
  await visit(page, 'Cluster');
  await page
    .getByRole('link', { name: `3 (${NODE_NAME})` })
    .first()
    .click();
  await page.getByRole('heading', { name: `Node 3 (${NODE_NAME})` }).waitFor();
  await sees(page, 'The node is safe to stop.');
  await row(page, 'placement').waitFor();
  await sees(page, /router, shard/);
  kill();
  await sees(page, 'no heartbeat');
  await visit(page, 'Traffic');
  await sees(page, `This data may be incomplete: node 3 (${NODE_NAME})`);
  await page.getByRole('img', { name: /^Throughput/ }).waitFor();
}
