// @ts-check
/**
 * An end-to-end test of the console in a real browser against real nodes. It writes a key and sees it on another page, adds a
 * group and watches the rebalance, and rolls back a configuration entry.
 *
 * `newcomer.js CAUCUS [CHROMIUM]`
 */

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import { chromium } from 'playwright-core';

import { start } from './cluster.js';

/** The timeout of each wait, long enough for a cluster on a busy machine. */
const TIMEOUT_MS = 120_000;
/** Markup with a visible effect if it is ever injected. */
const HOSTILE = '<img src=x onerror="document.title=1"><b>hello</b>';

/** @typedef {import('playwright-core').Page} Page */

/** The errors that the browser reported: script errors and content security policy violations. @type {string[]} */
const complaints = [];
/** The HTTP statuses that the current step provokes. @type {Set<number>} */
const provoked = new Set();
/** Every line of text that a page has displayed. @type {Set<string>} */
const displayed = new Set();

/** Runs in the browser: reports the rendered text after each change. */
function reportText() {
  const report = () => /** @type {any} */ (globalThis).textDisplayed(document.body?.innerText ?? '');
  new MutationObserver(report).observe(document, { subtree: true, childList: true, characterData: true });
}

/**
 * A failed request is a complaint, unless the test provoked it or it is a read that got 503. An overloaded machine causes
 * elections, and the console repeats such reads.
 * @param {import('playwright-core').Response} response
 */
function checkStatus(response) {
  const [status, method] = [response.status(), response.request().method()];
  if (status < 400 || provoked.has(status) || (status === 503 && method === 'GET')) return;
  complaints.push(`${method} ${response.url()}: ${status}`);
}

/** Opens a page in its own window, because browsers throttle background tabs. @param {string} address */
async function open(address) {
  const page = await (await browser.newContext()).newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on('pageerror', (error) => complaints.push(String(error)));
  page.on('console', (message) => {
    // The message of a failed request lacks the method, so `checkStatus` judges the response instead.
    const isStatus = message.text().includes('the server responded with a status of');
    if (message.type() === 'error' && !isStatus) complaints.push(message.text());
  });
  page.on('response', checkStatus);
  await page.exposeFunction('textDisplayed', (/** @type {string} */ text) => {
    for (const line of text.split('\n')) displayed.add(line);
  });
  await page.addInitScript(reportText);
  await page.goto(address);
  return page;
}

/** Confirms the open dialog. @param {Page} page @param {string} word */
async function agree(page, word) {
  await page.getByRole('dialog').getByRole('button', { name: word, exact: true }).click();
}

/** @param {Page} page @param {string | RegExp} text */
async function sees(page, text) {
  await page.getByText(text).first().waitFor();
}

/** Waits for a transient text, such as a notice, which may already have disappeared. @param {RegExp} text */
async function saw(text) {
  const deadline = performance.now() + TIMEOUT_MS;
  while (![...displayed].some((line) => text.test(line))) {
    assert.ok(performance.now() < deadline, `${text} was never displayed`);
    await sleep(50);
  }
}

/** Sends an idempotent request, and repeats it while the cluster is unavailable. @param {string} url @param {RequestInit} init */
async function send(url, init) {
  const deadline = performance.now() + TIMEOUT_MS;
  for (;;) {
    const response = await fetch(url, { ...init, headers: { ...init.headers, connection: 'close' } });
    const body = await response.text();
    if (response.ok) return;
    assert.ok([503, 504].includes(response.status) && performance.now() < deadline, `${url}: ${body}`);
    await sleep(200);
  }
}

/** @param {Page} page @param {Page} other */
async function putsAKey(page, other) {
  await other.getByRole('link', { name: 'Live changes' }).click();
  await other.getByText('live', { exact: true }).waitFor();
  await page.getByRole('link', { name: 'Keys' }).click();
  await page.getByRole('link', { name: 'New key' }).click();
  await page.locator('input[name=key]').fill('/greetings/first');
  await page.locator('textarea').fill(HOSTILE);
  await page.getByRole('button', { name: 'Save' }).click();
  await saw(/\/greetings\/first was written/);
  const row = other.getByRole('row').filter({ hasText: '/greetings/first' });
  await row.getByText(HOSTILE).waitFor();
  assert.equal(await other.locator('main img, main b').count(), 0, 'a value became markup');
}

/** A concurrent write wins, and the editor does not overwrite it. @param {Page} page @param {string} node */
async function editsAKey(page, node) {
  await page.getByRole('button', { name: 'Edit' }).click();
  await page.locator('textarea').fill('mine');
  const headers = { 'content-type': 'text/plain' };
  provoked.add(412);
  await send(`${node}/v1/kv/%2Fgreetings%2Ffirst`, { method: 'PUT', body: 'theirs', headers });
  await page.getByRole('button', { name: 'Save' }).click();
  await sees(page, 'condition_failed');
  await page.getByRole('button', { name: 'Cancel' }).click();
  await page.getByRole('region', { name: 'Value', exact: true }).getByText('theirs').waitFor();
  provoked.delete(412);
}

/** Writes enough data for moves to take a few seconds. Each directory maps to one vnode. @param {string} node */
async function fill(node) {
  // The rate limit of moves counts compressed bytes, so the value must not compress.
  const value = randomBytes(15_000).toString('base64');
  for (let first = 0; first < 150; first += 50) {
    const operations = Array.from({ length: 50 }, (_, at) => ({ put: { key: `/load/${first + at}/key`, value } }));
    await send(`${node}/v1/batch`, { method: 'POST', body: JSON.stringify({ operations }) });
  }
}

/** @param {Page} page @param {Page} other @param {string} node */
async function addsAGroup(page, other, node) {
  await fill(node);
  await other.getByRole('link', { name: 'Ring' }).click();
  await other.getByRole('img', { name: /The ring: group 1/ }).waitFor();
  await page.getByRole('link', { name: 'Rebalancing' }).click();
  await sees(page, 'No moves in progress.');
  await page.getByRole('button', { name: 'Add' }).click();
  await agree(page, 'Add');
  await saw(/A group was added\./);
  await saw(/\d+ vnodes left to move/);
  await sees(page, 'No moves in progress.');
  await other.getByRole('img', { name: /group 4 2\d\.\d%/ }).waitFor();
}

/** @param {Page} page @param {string} value */
async function publishes(page, value) {
  await page.locator('textarea').fill(value);
  await page.getByRole('button', { name: 'Publish' }).click();
}

/** @param {Page} page */
async function rollsBack(page) {
  await page.getByRole('link', { name: 'Configuration' }).click();
  await page.getByRole('link', { name: 'New value' }).click();
  await page.locator('input[name=path]').fill('app/pool');
  await publishes(page, '{"size": 5}');
  await saw(/published as version 1/);
  await page.getByRole('button', { name: 'New version' }).click();
  await publishes(page, '{"size": 9}');
  await saw(/published as version 2/);
  const value = page.getByRole('region', { name: 'Value', exact: true });
  await value.getByText('"size": 9').waitFor();
  await page.getByRole('button', { name: 'Roll back to version 1' }).click();
  await agree(page, 'Roll back');
  await saw(/published as version 3/);
  await value.getByText('"size": 5').waitFor();
}

/** Enables authentication, after which the open page must prompt for credentials. @param {Page} page @param {string} node */
async function signsIn(page, node) {
  const put = async (/** @type {string} */ path, /** @type {object} */ body) => {
    const headers = { 'content-type': 'application/json' };
    await send(`${node}${path}`, { method: 'PUT', body: JSON.stringify(body), headers });
  };
  // Once authentication is enabled, the page's next refresh opens a modal dialog, which blocks all links.
  await page.getByRole('link', { name: 'Cluster' }).click();
  await page.getByText('healthy', { exact: true }).waitFor();
  provoked.add(401);
  await put('/v1/users/root', { password: 'secret', roles: ['root'] });
  await put('/v1/auth', { enabled: true });
  const dialog = page.getByRole('dialog');
  await dialog.locator('input[name=user]').fill('root');
  await dialog.locator('input[name=password]').fill('wrong');
  await agree(page, 'Sign in');
  await dialog.getByText('invalid user name or password').waitFor();
  await dialog.locator('input[name=password]').fill('secret');
  const refreshed = page.waitForResponse((response) => response.url().endsWith('/v1/cluster') && response.ok());
  await Promise.all([refreshed, agree(page, 'Sign in')]);
  await page.getByRole('button', { name: 'Sign out' }).waitFor();
  await page.getByText('healthy', { exact: true }).waitFor();
}

const [program, browserPath = '/usr/bin/chromium'] = process.argv.slice(2);
const cluster = await start(program);
const browser = await chromium.launch({ executablePath: browserPath }).catch(async (error) => {
  await cluster.stop();
  throw error;
});
try {
  const [page, other] = [await open(cluster.nodes[0]), await open(cluster.nodes[1])];
  assert.equal(new URL(page.url()).pathname, '/console');
  await page.getByText('healthy', { exact: true }).waitFor();
  const paint = await page.evaluate(() => performance.getEntriesByName('first-contentful-paint')[0]?.startTime);
  /** @type {[string, () => Promise<void>][]} */
  const steps = [
    ['puts a key, and sees it arrive through another node', () => putsAKey(page, other)],
    ['edits the key during a concurrent write', () => editsAKey(page, cluster.nodes[2])],
    ['adds a group, and watches the ring until it is balanced', () => addsAGroup(page, other, cluster.nodes[2])],
    ['rolls a configuration back', () => rollsBack(page)],
    ['signs in', () => other.close().then(() => signsIn(page, cluster.nodes[2]))],
  ];
  console.log(`first paint after ${Math.round(paint)} ms`);
  for (const [name, step] of steps) {
    const begun = performance.now();
    await step();
    console.log(`ok: ${name}, ${((performance.now() - begun) / 1000).toFixed(1)} s`);
  }
  assert.deepEqual(complaints, []);
} catch (error) {
  console.error('complaints:', complaints, 'last displayed lines:', [...displayed].slice(-30));
  throw error;
} finally {
  await browser.close();
  await cluster.stop();
}
