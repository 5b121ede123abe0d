// @ts-check
/** The router of the console: shows the page that the URL fragment names. */

import { showError } from './page.js';
import { showUser } from './session.js';
import { h, patch } from './view.js';

/** The section, title and module of each page, by URL fragment. @type {Record<string, [string, string, string]>} */
const PAGES = {
  cluster: ['Operations', 'Cluster', './cluster.js'],
  ring: ['Operations', 'Ring', './ring.js'],
  rebalancing: ['Operations', 'Rebalancing', './rebalancing.js'],
  backups: ['Operations', 'Backups', './backups.js'],
  traffic: ['Operations', 'Traffic', './traffic.js'],
  keys: ['Data', 'Keys', './keys.js'],
  watch: ['Data', 'Live changes', './watch.js'],
  config: ['Data', 'Configuration', './config.js'],
  locks: ['Coordination', 'Locks', './locks.js'],
  elections: ['Coordination', 'Elections', './elections.js'],
  leases: ['Coordination', 'Leases', './leases.js'],
  services: ['Coordination', 'Services', './services.js'],
  topics: ['Coordination', 'Topics', './topics.js'],
};

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

let shown = new AbortController();
let current = '';

function drawNav() {
  const parts = [...new Set(Object.values(PAGES).map(([part]) => part))];
  const link = (/** @type {string} */ name) =>
    h('li', null, h('a', { href: `#${name}`, 'aria-current': name === current && 'page' }, PAGES[name][1]));
  const list = (/** @type {string} */ part) => [
    h('h2', null, part),
    h(
      'ul',
      null,
      Object.keys(PAGES)
        .filter((name) => PAGES[name][0] === part)
        .map(link),
    ),
  ];
  patch(element('nav'), parts.map(list));
}

function setTitle(/** @type {string} */ title) {
  document.title = `${title} · Caucus`;
  patch(element('title'), title);
}

async function show(/** @type {boolean} */ isFirst) {
  const [requested, query] = location.hash.slice(1).split(/\?(.*)/s);
  const name = Object.hasOwn(PAGES, requested) ? requested : 'cluster';
  shown.abort();
  shown = new AbortController();
  const { signal } = shown;
  const isSame = name === current;
  current = name;
  // Navigation within a page keeps its root element, and therefore the focus.
  const root = isSame ? element('page') : h('div', { id: 'page' });
  drawNav();
  openMenu(false);
  showError(null);
  setTitle(PAGES[name][1]);
  if (!isSame) element('page').replaceWith(root);
  // Move the focus to the new page for keyboard and screen reader users.
  if (!isFirst && !isSame) element('title').focus();
  try {
    const page = await import(PAGES[name][2]);
    if (!signal.aborted) await page.show({ root, signal, setTitle, params: new URLSearchParams(query) });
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
window.addEventListener('hashchange', () => void show(false));
void show(true);
void showUser();
