// @ts-check
/** Shows the page that the address names. */

import { trouble } from './page.js';
import { showUser } from './session.js';
import { h, patch } from './view.js';

/** By its part of the address: the title, and where it is. @type {Record<string, [string, string, string]>} */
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

function entitle(/** @type {string} */ title) {
  document.title = `${title} · Caucus`;
  patch(element('title'), title);
}

async function show(/** @type {boolean} */ isFirst) {
  const [asked, query] = location.hash.slice(1).split(/\?(.*)/s);
  const name = Object.hasOwn(PAGES, asked) ? asked : 'cluster';
  shown.abort();
  shown = new AbortController();
  const { signal } = shown;
  const isSame = name === current;
  current = name;
  // The same page keeps its place, and with it the focus.
  const root = isSame ? element('page') : h('div', { id: 'page' });
  drawNav();
  openMenu(false);
  trouble(null);
  entitle(PAGES[name][1]);
  if (!isSame) element('page').replaceWith(root);
  // Whoever follows a link by keyboard or screen reader is at the new page, not where the old link was.
  if (!isFirst && !isSame) element('title').focus();
  try {
    const page = await import(PAGES[name][2]);
    if (!signal.aborted) await page.show({ root, signal, entitle, params: new URLSearchParams(query) });
  } catch (error) {
    if (!signal.aborted) trouble(error);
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
