// @ts-check
/** Drives the browser, and collects the errors of all its pages. */

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';

import { chromium } from 'playwright-core';

/** The timeout of each wait, long enough for a cluster on a busy machine. */
const TIMEOUT_MS = 120_000;
/** Markup with a visible effect if it is ever injected. */
export const HOSTILE = '<img src=x onerror="document.title=1"><b>hello</b>';

/** @typedef {import('playwright-core').Page} Page */

/** The errors that the browser reported: script errors and content security policy violations. @type {string[]} */
export const complaints = [];
/** The HTTP statuses that the current step provokes. @type {Set<number>} */
export const provoked = new Set();
/** Every line of text that a page has displayed. @type {Set<string>} */
export const displayed = new Set();

/** @type {import('playwright-core').Browser} */
let browser;

/** @param {string} executablePath */
export async function launch(executablePath) {
  browser = await chromium.launch({ executablePath });
  return browser;
}

/** Runs in the browser: reports the rendered text, injected markup and script failures after each change. */
function reportText() {
  const report = () => {
    const text = document.body?.innerText ?? '';
    if (document.querySelector('img[src=x]')) console.error(`text became markup on ${location.hash}`);
    if (/[\p{Bidi_Control}\u200b\ufeff]/u.test(text + document.title)) console.error(`${location.hash} hides a character`);
    const defect = /internal console error.*|\[object |\bundefined\b|\bNaN\b/.exec(text);
    if (defect) console.error(`${location.hash} displays ${defect[0]}`);
    /** @type {any} */ (globalThis).textDisplayed(text);
  };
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
  // A configuration entry need not have a schema.
  if (status === 404 && method === 'GET' && response.url().endsWith('?schema')) return;
  complaints.push(`${method} ${response.url()}: ${status}`);
}

/**
 * Opens a page in its own window, because browsers throttle background tabs.
 * @param {string} address
 * @param {Page} [sibling] a page whose cookies the new one shares
 */
export async function open(address, sibling) {
  const page = await (sibling?.context() ?? (await browser.newContext())).newPage();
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
export async function agree(page, word) {
  await page.getByRole('dialog').getByRole('button', { name: word, exact: true }).click();
}

/** @param {Page} page @param {string | RegExp} text */
export async function sees(page, text) {
  await page.getByText(text).first().waitFor();
}

/** Waits for a transient text, such as a notice, which may already have disappeared. @param {RegExp} text */
export async function saw(text) {
  const deadline = performance.now() + TIMEOUT_MS;
  while (![...displayed].some((line) => text.test(line))) {
    assert.ok(performance.now() < deadline, `${text} was never displayed`);
    await sleep(50);
  }
}

/** Sends an idempotent request, and repeats it while the cluster is unavailable. @param {string} url @param {RequestInit} init */
export async function send(url, init) {
  const deadline = performance.now() + TIMEOUT_MS;
  for (;;) {
    const response = await fetch(url, { ...init, headers: { ...init.headers, connection: 'close' } });
    const body = await response.text();
    if (response.ok) return body;
    assert.ok([503, 504].includes(response.status) && performance.now() < deadline, `${url}: ${body}`);
    await sleep(200);
  }
}

/** Opens a page from the menu. @param {Page} page @param {string} name */
export async function visit(page, name) {
  await page.locator('#nav').getByRole('link', { name, exact: true }).click();
  await page.getByRole('heading', { name, exact: true, level: 1 }).waitFor();
}

/** @param {Page} page @param {string} name */
export function click(page, name) {
  return page.getByRole('button', { name, exact: true }).click();
}

/** @param {Page} page @param {string} text */
export function row(page, text) {
  return page.getByRole('row').filter({ hasText: text });
}
