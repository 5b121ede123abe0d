// @ts-check
/** The steps for service instances: checks, maintenance and removal. */

import assert from 'node:assert/strict';

import { HOSTILE, agree, click, provoked, row, saw, sees, send, visit } from './browser.js';

/** @typedef {import('playwright-core').Page} Page */

/** @param {string} node @param {string} id @param {object} options */
function register(node, id, options) {
  const body = JSON.stringify({ address: '127.0.0.1', port: Number(new URL(node).port), ...options });
  return send(`${node}/v1/services/shop/${id}`, { method: 'PUT', body, headers: { 'content-type': 'application/json' } });
}

/** @param {string} node @returns {Promise<any>} */
const readPlain = async (node) => JSON.parse(await send(`${node}/v1/services/shop/plain`, {}));

/** The checks probe the node itself. @param {Page} page @param {string} node */
export async function seesChecks(page, node) {
  const [port, interval] = [Number(new URL(node).port), 60];
  const https = { https: '/health', port, tls_server_name: 'shop.example', failures: 3, successes: 2, interval };
  await register(node, 'plain', { ttl: 600 });
  await register(node, 'secure', { port: 8080, weight: 30, check: https });
  await register(node, 'streaming', { check: { grpc: '', tls: true, tls_skip_verify: true, interval } });
  await visit(page, 'Services');
  await page.getByRole('link', { name: 'shop', exact: true }).click();
  const cell = async (/** @type {string} */ id, /** @type {string} */ head) =>
    (await row(page, id).locator(`[data-head=${head}]`).innerText()).replaceAll('\u00a0', ' ').split('\n');
  assert.deepEqual(await cell('secure', 'Check'), [
    `HTTPS /health on port ${port} every 60 s`,
    'critical after 3 failures',
    'passing after 2 successes',
    'server name shop.example',
  ]);
  assert.deepEqual(await cell('streaming', 'Check'), ['gRPC server health over TLS every 60 s', 'certificate not verified']);
  assert.deepEqual([await cell('secure', 'Weight'), await cell('plain', 'Weight')], [['30'], ['1']]);
}

/** @param {Page} page @param {string} node */
export async function maintainsAnInstance(page, node) {
  await click(page, 'Start maintenance of plain');
  await page.getByLabel('Reason').fill(HOSTILE);
  await agree(page, 'Start maintenance');
  await row(page, HOSTILE).getByText('maintenance', { exact: true }).waitFor();
  // The maintenance is an operator's, so it outlasts a restart of the instance.
  await register(node, 'plain', { ttl: 600, tags: ['restarted'] });
  await row(page, 'restarted').waitFor();
  const { status, maintenance } = await readPlain(node);
  assert.deepEqual([status, maintenance], ['critical', HOSTILE]);
  await page.getByLabel('Health').selectOption('maintenance');
  await sees(page, '1 of 3 instances');
  await page.getByRole('link', { name: 'All services' }).click();
  await row(page, 'shop').getByText('1 in maintenance').waitFor();
  await page.getByRole('link', { name: 'shop', exact: true }).click();
  await click(page, 'End maintenance of plain');
  await agree(page, 'End maintenance');
  await sees(page, 'No instance matches the filters.');
  assert.equal((await readPlain(node)).status, 'passing');
  await page.getByLabel('Health').selectOption('');
}

/** An instance registers again while the dialog is open, and stays registered. @param {Page} page @param {string} node */
export async function sparesASuccessor(page, node) {
  await click(page, 'Remove plain');
  await register(node, 'plain', { ttl: 600, tags: ['successor'] });
  await row(page, 'successor').waitFor();
  provoked.add(412);
  await agree(page, 'Remove');
  await saw(/plain has registered again/);
  provoked.delete(412);
  assert.deepEqual((await readPlain(node)).tags, ['successor']);
  for (const id of ['plain', 'secure', 'streaming']) {
    await click(page, `Remove ${id}`);
    await agree(page, 'Remove');
    await row(page, id).waitFor({ state: 'detached' });
  }
}
