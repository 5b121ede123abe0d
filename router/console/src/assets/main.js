// @ts-check
/** The router of the console: shows the page that the URL fragment names. */

import { discardDraft, guardNavigation, hasDraft } from './draft.js';
import { escaped } from './escapes.js';
import { showError } from './page.js';
import { followSession, needsSignIn, permissions, refreshSession, session, signOut } from './session.js';
import { notice } from './ui.js';
import { h, patch } from './view.js';

const hasStatus = () => permissions.has('status');
const isAdmin = () => permissions.has('admin');
const readsKeys = () => permissions.readable().length > 0;
/** @param {string} recipe */
const reads = (recipe) => () => permissions.canReadRecipe(recipe);

/**
 * The pages, by URL fragment, which is also the name of the module. A page without a section is not in the menu.
 * @type {Record<string, [section: string, title: string, isAllowed: () => boolean]>}
 */
const PAGES = {
  cluster: ['Operations', 'Cluster', hasStatus],
  node: ['', 'Node', hasStatus],
  traffic: ['Operations', 'Traffic', hasStatus],
  hot: ['Operations', 'Hot keys', hasStatus],
  slow: ['Operations', 'Slow requests', hasStatus],
  events: ['Operations', 'Events', hasStatus],
  ring: ['Operations', 'Ring', hasStatus],
  rebalancing: ['Operations', 'Rebalancing', hasStatus],
  backups: ['Operations', 'Backups', hasStatus],
  keys: ['Data', 'Keys', readsKeys],
  watch: ['Data', 'Live changes', readsKeys],
  config: ['Data', 'Configuration', reads('config')],
  locks: ['Coordination', 'Locks', reads('lock')],
  elections: ['Coordination', 'Elections', reads('election')],
  leases: ['Coordination', 'Leases', readsKeys],
  services: ['Coordination', 'Services', reads('service')],
  topics: ['Coordination', 'Topics', reads('topic')],
  users: ['Access', 'Users', isAdmin],
  roles: ['Access', 'Roles', isAdmin],
  quotas: ['Access', 'Quotas', hasStatus],
  usage: ['Access', 'Usage', hasStatus],
};

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

const allowedPages = () => Object.keys(PAGES).filter((name) => PAGES[name][2]());

let shown = new AbortController();
let current = '';

/** @param {string[]} allowed */
function drawNav(allowed) {
  const active = current === 'node' ? 'cluster' : current;
  const link = (/** @type {string} */ name) =>
    h('li', { key: name }, h('a', { href: `#${name}`, 'aria-current': name === active && 'page' }, PAGES[name][1]));
  const sections = [...new Set(allowed.map((name) => PAGES[name][0]))].filter(Boolean);
  const list = (/** @type {string} */ section) => [
    h('h2', null, section),
    h('ul', null, allowed.filter((name) => PAGES[name][0] === section).map(link)),
  ];
  patch(element('nav'), sections.map(list));
}

/** Explains why no page is available. @param {HTMLElement} root */
function showNoAccess(root) {
  setTitle(needsSignIn ? 'Not signed in' : 'No permissions');
  const reason = needsSignIn
    ? 'This cluster requires a user name and a password.'
    : 'Your roles grant no read permission and no cluster privilege. An administrator can change them.';
  patch(root, h('p', null, reason));
}

function setTitle(/** @type {string} */ title) {
  document.title = `${escaped(title)} · Caucus`;
  patch(element('title'), title);
}

async function show(/** @type {boolean} */ isFirst) {
  const [requested, query] = location.hash.slice(1).split(/\?(.*)/s);
  const allowed = allowedPages();
  const name = allowed.includes(requested) ? requested : (allowed[0] ?? '');
  if (name && name !== requested) history.replaceState(history.state, '', location.pathname);
  shown.abort();
  shown = new AbortController();
  const { signal } = shown;
  const isSame = name === current;
  current = name;
  // Navigation within a page keeps its root element, and therefore the focus.
  const root = isSame ? element('page') : h('div', { id: 'page' });
  drawNav(allowed);
  // The cluster page has a banner of its own.
  element('read-only').hidden = !permissions.isReadOnly || name === 'cluster';
  openMenu(false);
  showError(null);
  if (!isSame) element('page').replaceWith(root);
  if (!name) return showNoAccess(root);
  setTitle(PAGES[name][1]);
  // Move the focus to the new page for keyboard and screen reader users.
  if (!isFirst && !isSame) element('title').focus();
  try {
    const page = await import(`./${name}.js`);
    if (!signal.aborted)
      await page.show({ root, signal, setTitle, params: new URLSearchParams(name === requested ? query : '') });
  } catch (error) {
    if (!signal.aborted) showError(error);
  }
}

function openMenu(/** @type {boolean} */ isOpen) {
  element('menu').setAttribute('aria-expanded', String(isOpen));
  element('nav').classList.toggle('open', isOpen);
}

element('menu').onclick = () => openMenu(element('menu').getAttribute('aria-expanded') !== 'true');
element('skip').onclick = (event) => {
  event.preventDefault();
  element('title').focus();
};
element('node').textContent = location.host;
await refreshSession();
guardNavigation(element('main'), () => void show(false));
// A page with a draft outlasts a change of permissions, which the server enforces in any case.
session.addEventListener('change', () => (hasDraft(element('main')) ? drawNav(allowedPages()) : void show(false)));
session.addEventListener('signoutrequest', async () => (await discardDraft(document)) && signOut());
session.addEventListener('signouterror', () => notice('The sign-out failed, so the session is still open. Try again.', true));
session.addEventListener('partialsignout', () =>
  notice('This browser is signed out, but other nodes may accept a copy of its cookie for up to 12 hours.', true),
);
void show(true);
void followSession();
