// @ts-check
/** The steps for the features that keep or copy history: holds, follower mode and backups. */

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import { open, row, sees, send, visit } from './browser.js';
import { start } from './cluster.js';

/** Uses a cluster of its own, because other steps need their history. @param {string} program */
export async function seesHolds(program) {
  const cluster = await start(program, 1);
  const caucus = (/** @type {string} */ args) =>
    promisify(execFile)(program, ['--endpoints', cluster.nodes[0], ...args.split(' ')]);
  try {
    for (const args of ['hold enable', 'kv put /a 1', 'hold take audit --ttl 750m']) await caucus(args);
    const page = await open(cluster.nodes[0]);
    for (const text of ['intact', '12 h']) await row(page, 'audit').getByText(text, { exact: true }).waitFor();
    const { stdout } = await caucus('kv put /a 2 -o json');
    await caucus(`compact ${JSON.parse(stdout).revision}`);
    await row(page, 'audit').getByText('broken', { exact: true }).waitFor();
    await caucus('hold disable');
    await sees(page, 'History holds are disabled.');
    await page.close();
  } finally {
    await cluster.stop();
  }
}

/** @param {string} node */
export async function seesAFollowerProblem(node) {
  const follow = { phase: 'following', problem: 'the source does not respond' };
  const json = { ...JSON.parse(await send(`${node}/v1/cluster`, {})), status: 'healthy', problems: [], warnings: [], follow };
  const page = await open(node);
  await page.route('**/v1/cluster', (route) => route.fulfill({ json }));
  await sees(page, follow.problem);
  assert.match(await page.getByRole('region', { name: 'Health' }).getByRole('status').innerText(), /a problem needs attention/);
  await page.close();
}

/** No restore reaches the revisions between two full backups. @param {string} node */
export async function seesBackups(node) {
  const full = { kind: 'full', time: new Date().toISOString(), entries: 1, stored_bytes: 1 };
  const backups = [10, 20].map((revision) => ({ ...full, revision, backup: String(revision) }));
  const page = await open(node);
  await page.route('**/v1/backups', (route) => route.fulfill({ json: { place: '/backups', every_minutes: 5, backups } }));
  await visit(page, 'Backups');
  assert.match(await page.locator('caption', { hasText: 'Newest first' }).innerText(), /that its incremental backups cover/);
  await page.close();
}
