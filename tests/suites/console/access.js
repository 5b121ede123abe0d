// @ts-check
/** The steps of an administrator, and of users with few permissions. An unexpected status 403 fails the test. */

import assert from 'node:assert/strict';

import { HOSTILE, agree, click, open, provoked, row, saw, sees, send, visit } from './browser.js';

/** @typedef {import('playwright-core').Page} Page */

const PASSWORD = 'secret';
const ROOT = { authorization: `Basic ${btoa(`root:${PASSWORD}`)}`, 'content-type': 'application/json' };

/** @param {string} url @param {unknown} body */
const put = (url, body) => send(url, { method: 'PUT', body: JSON.stringify(body), headers: ROOT });
/** @param {Page} page */
const menu = (page) => page.locator('#nav a').allTextContents();
/** @param {Page} page */
const buttons = (page) => page.locator('main :is(button, .button)').allTextContents();

/** Fills in the open dialog. @param {Page} page @param {Record<string, string>} values */
async function fill(page, values) {
  for (const [name, value] of Object.entries(values)) await page.locator(`dialog input[name=${name}]`).fill(value);
}

/** @param {Page} page */
async function save(page) {
  await agree(page, 'Save');
  await page.getByRole('dialog').waitFor({ state: 'detached' });
}

/** @param {Page} page @param {string} user */
async function signIn(page, user, password = PASSWORD) {
  await fill(page, { user, password });
  await agree(page, 'Sign in');
}

/** @param {Page} page @param {string} name @param {string} role */
async function createUser(page, name, role) {
  await visit(page, 'Users');
  await click(page, 'New user');
  await fill(page, { name, password: PASSWORD, repeated: PASSWORD });
  await page.getByRole('checkbox', { name: role, exact: true }).check();
  await save(page);
  await row(page, name).waitFor();
}

/** @param {Page} page @param {Page} other an open page, which must also prompt for credentials */
export async function enablesAuthentication(page, other) {
  await createUser(page, 'root', 'root');
  provoked.add(401);
  await click(page, 'Enable authentication');
  await agree(page, 'Enable');
  await signIn(page, 'root', 'wrong');
  await sees(page, 'invalid user name or password');
  await signIn(page, 'root');
  await page.getByRole('button', { name: 'Sign out' }).waitFor();
  await sees(page, 'authentication enabled');
  await agree(other, 'Cancel');
  await sees(other, 'Not signed in');
  assert.deepEqual(await menu(other), []);
  await other.close();
  provoked.delete(401);
}

/** @param {Page} page @param {string} node */
export async function managesRoles(page, node) {
  await visit(page, 'Roles');
  await click(page, 'New role');
  await agree(page, 'Add a permission');
  await fill(page, { name: 'root', start: '/greetings/' });
  await agree(page, 'Save');
  await sees(page, 'root already exists');
  await fill(page, { name: HOSTILE });
  await save(page);
  await row(page, HOSTILE).getByText('read and write: prefix /greetings/').waitFor();

  // The form preserves permissions that a text field cannot hold.
  const scopes = [{ key64: '/w==' }, { from: 'a\nb', to: 'c' }, { from: 'x' }, { prefix: '' }];
  const permissions = scopes.map((scope) => ({ access: 'read', ...scope }));
  const before = JSON.parse(await put(`${node}/v1/roles/binary`, { permissions, duty: 'status', privileges: ['compact'] }));
  await click(page, 'Edit binary');
  await fill(page, { watches: '7' });
  await save(page);
  assert.deepEqual(JSON.parse(await send(`${node}/v1/roles/binary`, { headers: ROOT })), { ...before, limits: { watches: 7 } });
  await click(page, 'Delete binary');
  await agree(page, 'Delete');
  await row(page, 'binary').waitFor({ state: 'detached' });
  await createUser(page, 'ann', HOSTILE);
}

/** @param {Page} page */
export async function managesQuotas(page) {
  await visit(page, 'Quotas');
  for (const prefix of ['/greetings/', HOSTILE]) {
    await click(page, 'New quota');
    await fill(page, { prefix, keys: '5', size: '2' });
    await save(page);
  }
  await click(page, 'Edit /greetings/');
  await fill(page, { keys: '1000' });
  await save(page);
  await sees(page, /1 of 1,000.* of 2\.0 MiB/);
  await click(page, `Delete ${HOSTILE}`);
  await agree(page, 'Delete');
  await row(page, HOSTILE).waitFor({ state: 'detached' });
}

/** @param {Page} admin @param {string} node */
export async function restrictsAUser(admin, node) {
  const page = await open(`${node}/console#cluster`);
  await signIn(page, 'ann');
  await usesOnePrefix(page);
  await becomesAViewer(page, node);
  await readsEverything(page, node);
  await visit(admin, 'Users');
  await click(admin, 'Edit ann');
  await admin.getByRole('checkbox', { name: HOSTILE }).uncheck();
  // The open page sends requests until it notices the change.
  provoked.add(403);
  await save(admin);
  await sees(page, 'No permissions');
  provoked.add(401);
  await click(admin, 'Delete ann');
  await agree(admin, 'Delete');
  await row(admin, 'ann').waitFor({ state: 'detached' });
  await page.getByRole('dialog', { name: 'Sign in' }).waitFor();
  await page.close();
  provoked.clear();
}

/** @param {Page} page */
async function usesOnePrefix(page) {
  await page.getByRole('link', { name: 'first', exact: true }).waitFor();
  assert.deepEqual(await menu(page), ['Keys', 'Live changes', 'Leases']);
  await page.getByRole('link', { name: 'all keys' }).click();
  await page.locator('.folder').waitFor();
  assert.deepEqual(await page.locator('.keys a').allTextContents(), ['greetings/']);
  await page.getByRole('link', { name: 'New key' }).click();
  assert.equal(await page.locator('input[name=key]').inputValue(), '/greetings/');
  await page.locator('input[name=key]').fill('/greetings/second');
  await click(page, 'Save');
  await saw(/\/greetings\/second was written/);
  await visit(page, 'Leases');
  await sees(page, 'There are no leases.');
  await visit(page, 'Live changes');
  await page.getByText('live', { exact: true }).waitFor();
  await sees(page, 'keys with the prefix /greetings/');
}

/** The open console follows a change of the role, and offers no action that the role forbids. @param {Page} page @param {string} node */
async function becomesAViewer(page, node) {
  for (const name of ['app%2Fjob', 'other']) {
    const headers = { ...ROOT, 'idempotency-key': name };
    await send(`${node}/v1/locks/${name}/acquire`, { method: 'POST', body: '{"ttl": 600}', headers });
  }
  const permissions = ['/greetings/', '/@lock/app', '/@config/app/'].map((prefix) => ({ access: 'read', prefix }));
  await put(`${node}/v1/roles/${encodeURIComponent(HOSTILE)}`, { permissions, duty: 'status' });
  /** The page, the links to follow, a text of the loaded page, and all its buttons. @type {[string, string[], string, string[]][]} */
  const views = [
    ['Locks', ['app/job'], 'No waiters.', ['Open']],
    ['Keys', ['second'], 'History', ['Show', 'Show']],
    ['Configuration', ['app', 'pool'], 'Versions', ['Search', 'Differences', 'Differences']],
    ['Rebalancing', [], 'Pending work', ['Create a plan']],
    ['Quotas', [], 'of 1,000', []],
  ];
  for (const [title, links, text, expected] of views) {
    await visit(page, title);
    for (const name of links) await page.getByRole('link', { name, exact: true }).click();
    await sees(page, text);
    assert.deepEqual(await buttons(page), expected, title);
  }
  for (const title of await menu(page)) {
    await visit(page, title);
    await page.locator('#page > *').first().waitFor();
  }
}

/** A user who may read all keys sees no action on any object. @param {Page} page @param {string} node */
async function readsEverything(page, node) {
  await send(`${node}/v1/leases`, { method: 'POST', body: '{"ttl": 600, "lease": "7"}', headers: ROOT });
  await put(`${node}/v1/roles/${encodeURIComponent(HOSTILE)}`, { permissions: [{ access: 'read', prefix: '' }] });
  // The open page sends requests until it notices the change.
  provoked.add(403);
  await page.locator('#nav').getByRole('link', { name: 'Topics' }).waitFor();
  provoked.delete(403);
  for (const [title, text] of [
    ['Elections', 'Candidates in order'],
    ['Services', 'heartbeat every'],
    ['Topics', 'Latest messages'],
    ['Leases', 'attached keys'],
  ]) {
    await visit(page, title);
    await page.locator('tbody a').first().click();
    await sees(page, text);
    assert.deepEqual(await buttons(page), title === 'Services' ? [] : ['Open'], title);
  }
}

/** A draft outlasts a change of permissions and a declined sign-out. The history names the user. @param {string} node */
export async function publishesAsAUser(node) {
  const grant = (/** @type {string} */ duty) =>
    put(`${node}/v1/roles/publisher`, { permissions: [{ access: 'readwrite', prefix: '/@config/app/' }], duty });
  await grant('none');
  await put(`${node}/v1/users/bea`, { password: PASSWORD, roles: ['publisher'] });
  const page = await open(`${node}/console`);
  await signIn(page, 'bea');
  await visit(page, 'Configuration');
  await page.getByLabel('Path contains').fill('pool');
  await click(page, 'Search');
  await page.getByRole('link', { name: 'app/pool' }).click();
  await click(page, 'New version');
  await page.locator('textarea').fill('{"size": 11}');
  await page.getByLabel('Author').fill('someone else');
  await grant('status');
  await page.locator('#nav').getByRole('link', { name: 'Cluster' }).waitFor();
  await click(page, 'Sign out');
  await agree(page, 'Keep editing');
  await click(page, 'Preview and publish');
  await page.getByRole('dialog').getByText('+ {"size": 11}').waitFor();
  await agree(page, 'Publish');
  assert.equal(await row(page, 'someone else').locator('[data-head=User]').innerText(), 'bea');
  await click(page, 'New version');
  await page.locator('textarea').fill('draft');
  provoked.add(401);
  await click(page, 'Sign out');
  await agree(page, 'Discard');
  await page.getByRole('dialog', { name: 'Sign in' }).waitFor();
  await page.close();
  provoked.delete(401);
}

/** @param {string} node @param {string} user */
async function writesPrivately(node, user) {
  await put(`${node}/v1/roles/${user}`, { permissions: [{ access: 'readwrite', prefix: `/${user}/` }] });
  await put(`${node}/v1/users/${user}`, { password: PASSWORD, roles: [user] });
  await put(`${node}/v1/kv/%2F${user}%2Fdiary-of-${user}`, 'private');
}

/** @param {Page} page @param {string} user */
async function startsADraft(page, user) {
  await page.getByRole('link', { name: `diary-of-${user}` }).waitFor();
  await page.getByRole('link', { name: 'New key' }).click();
  await page.locator('textarea').fill(`draft of ${user}`);
}

/** Waits until a tab has reloaded, and requires that it holds nothing of a user. @param {Page} page @param {string} user */
async function hasForgotten(page, user) {
  await page.locator('textarea').waitFor({ state: 'detached' });
  await page.locator('dialog.sign-in, #user button').first().waitFor();
  const storage = await page.evaluate(() => JSON.stringify([{ ...localStorage }, { ...sessionStorage }]));
  assert.equal(storage, '[{},{}]');
  assert.doesNotMatch(page.url() + (await page.content()), new RegExp(`\\b${user}\\b`));
}

/** A sign-out ends its session in all tabs and on all nodes, and no other session. @param {string} node @param {string} other */
export async function signsOutEverywhere(node, other) {
  await writesPrivately(node, 'cleo');
  const [page, elsewhere] = [await open(`${node}/console`), await open(`${node}/console`)];
  for (const browser of [page, elsewhere]) {
    await signIn(browser, 'cleo');
    await browser.getByRole('button', { name: 'Sign out' }).waitFor();
  }
  const [live, editor] = [await open(`${node}/console#watch`, page), await open(`${node}/console`, page)];
  await live.getByText('live', { exact: true }).waitFor();
  await startsADraft(editor, 'cleo');
  const [{ name, value }] = await page.context().cookies();
  const status = async (/** @type {string} */ address) =>
    (await fetch(`${address}/v1/auth/permissions`, { headers: { cookie: `${name}=${value}`, connection: 'close' } })).status;
  assert.equal(await status(other), 200);

  provoked.add(401);
  const reloads = [page, live, editor].map((tab) => tab.waitForEvent('load'));
  await click(page, 'Sign out');
  await Promise.all(reloads);
  for (const tab of [page, live, editor]) await hasForgotten(tab, 'cleo');
  assert.deepEqual([await status(node), await status(other)], [401, 401]);
  await page.context().close();
  provoked.delete(401);
  await elsewhere.getByRole('link', { name: 'diary-of-cleo' }).click();
  await sees(elsewhere, 'private');
  await elsewhere.close();
}

/** The page of an expired session returns only to its own user. @param {string} node */
export async function hidesAnExpiredSession(node) {
  for (const user of ['dora', 'emil']) await writesPrivately(node, user);
  const page = await open(`${node}/console`);
  await signIn(page, 'dora');
  await startsADraft(page, 'dora');
  provoked.add(401);
  const expire = async () => {
    await page.context().clearCookies();
    await page.getByRole('dialog', { name: 'Sign in' }).waitFor();
    assert.doesNotMatch((await page.title()) + (await page.locator('body').innerText()), /dora/);
    assert.ok(await page.locator('textarea').isHidden());
  };
  await expire();
  await signIn(page, 'dora');
  await page.locator('textarea').waitFor();
  assert.equal(await page.locator('textarea').inputValue(), 'draft of dora');
  await expire();
  await signIn(page, 'emil');
  await page.getByRole('link', { name: 'diary-of-emil' }).waitFor();
  await hasForgotten(page, 'dora');
  await page.close();
  provoked.delete(401);
}
