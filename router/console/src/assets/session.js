// @ts-check
/** Sign-in, and the permissions of the signed-in user. The browser keeps the session in an HttpOnly cookie. */

import { ALL_KEYS, Permissions } from './permissions.js';
import { h, patch } from './view.js';

/** The timeout of each request for the session. Pages must open promptly while the placement group is unavailable. */
const TIMEOUT_S = 2;
const REFRESH_MS = 2_000;
const SIGN_OUT_TIMEOUT_S = 5;
/** The storage key that carries the news of a partial sign-out across the reload. */
const PARTIAL_SIGN_OUT = 'caucus-partial-sign-out';

/** The user's permissions. While they are unknown, the console hides nothing. */
export let permissions = new Permissions('admin', ALL_KEYS);
/** Whether the cluster requires credentials that the browser does not have. */
export let needsSignIn = false;
/**
 * Emits `change` after `permissions` or `needsSignIn` has changed, `signoutrequest` after a click on the button, and
 * `signouterror` after a failed sign-out. `partialsignout` follows a sign-out that has reached only this node.
 */
export const session = new EventTarget();

/** The user and the version of the accounts for which `permissions` was loaded. @type {{user?: string, version?: number}} */
let loaded = {};
let refreshing = Promise.resolve();
/** @type {Promise<boolean> | null} */
let pendingSignIn = null;
/** Pages poll, so the dialog must not reopen after the user has cancelled it. */
let hasDeclined = false;
/** Tells the other tabs, which share the cookie, who its user is now. @type {BroadcastChannel | undefined} */
let tabs;

/**
 * Discards all that this tab holds of a session, including drafts and pending requests.
 * @returns {Promise<never>} never settles, so that no request of that session is retried as the next user
 */
function forgetSession() {
  // A page without fields has no draft, so the browser reloads it without a question.
  document.body.replaceChildren();
  // The next user starts on its own first page.
  history.replaceState(history.state, '', location.pathname);
  location.reload();
  return new Promise(() => {});
}

/** Forgets this tab's session unless it belongs to the cookie's new user. @param {string | undefined} user */
async function continueAs(user) {
  if (loaded.user && user !== loaded.user) await forgetSession();
}

/** Prompts for credentials and returns whether the user signed in. Concurrent callers share one dialog. */
export async function signedIn() {
  if (hasDeclined) return false;
  pendingSignIn ??= promptForCredentials().finally(() => {
    pendingSignIn = null;
  });
  return pendingSignIn;
}

/** @returns {Promise<boolean>} */
function promptForCredentials() {
  return new Promise((resolve) => {
    const { title } = document;
    /** @type {string | undefined} */
    let user;
    const errorText = h('p', { role: 'alert', class: 'bad' });
    const field = (/** @type {string} */ label, /** @type {object} */ props) =>
      h('label', null, label, h('input', { required: true, ...props }));
    const submit = async (/** @type {SubmitEvent} */ event) => {
      event.preventDefault();
      const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
      const refused = await open(String(form.get('user')), String(form.get('password')));
      if (refused !== null) return patch(errorText, refused);
      user = String(form.get('user'));
      tabs?.postMessage({ user });
      return dialog.close();
    };
    const dialog = h(
      'dialog',
      { class: 'sign-in', 'aria-labelledby': 'sign-in' },
      h('h2', { id: 'sign-in' }, 'Sign in'),
      h(
        'form',
        { onsubmit: submit },
        field('User', { name: 'user', autocomplete: 'username', autofocus: true }),
        field('Password', { name: 'password', type: 'password', autocomplete: 'current-password' }),
        errorText,
        h(
          'div',
          { class: 'row end' },
          h('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel'),
          h('button', { type: 'submit', class: 'main' }, 'Sign in'),
        ),
      ),
    );
    dialog.onclose = async () => {
      dialog.remove();
      await continueAs(user);
      if (document.body.classList.contains('concealed')) document.title = title;
      document.body.classList.remove('concealed');
      hasDeclined = !user;
      await refreshSession();
      resolve(!hasDeclined);
    };
    // The page of an expired session, with any draft, returns only if the same user signs in.
    if (loaded.user) {
      document.body.classList.add('concealed');
      document.title = 'Caucus';
    }
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Opens a session. Returns the error message, or `null` on success. @param {string} user @param {string} password */
async function open(user, password) {
  const body = JSON.stringify({ user, password });
  const headers = { 'content-type': 'application/json' };
  try {
    const response = await fetch('/v1/auth/session', { method: 'POST', body, headers });
    if (response.ok) return null;
    return String((await response.json()).detail);
  } catch {
    return 'no response from this node';
  }
}

/** Reloads the user and its permissions. Refreshes run in order, and a failure keeps the previous state. */
export function refreshSession() {
  // The page itself reports that the node is unreachable.
  refreshing = refreshing.then(refresh).catch(() => {});
  return refreshing;
}

/** Follows the other tabs, and refreshes the session periodically, except while it waits for credentials. */
export async function followSession() {
  const poll = () => !document.hidden && !pendingSignIn && !hasDeclined && refreshSession();
  tabs = new BroadcastChannel('caucus-session');
  tabs.onmessage = (event) => continueAs(event.data.user);
  document.addEventListener('visibilitychange', poll);
  // The back button can restore a page that has missed a sign-out.
  window.addEventListener('pageshow', (event) => event.persisted && continueAs(undefined));
  if (sessionStorage.getItem(PARTIAL_SIGN_OUT)) session.dispatchEvent(new Event('partialsignout'));
  sessionStorage.removeItem(PARTIAL_SIGN_OUT);
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    await poll();
  }
}

async function refresh() {
  const { enabled, duty, version, user, read_only: isReadOnly = false } = await read('/v1/auth');
  if (enabled && user) await continueAs(user);
  const hasChanged = user !== loaded.user || version !== loaded.version || isReadOnly !== permissions.isReadOnly;
  const isStale = enabled && user && hasChanged;
  const granted = isStale ? await read('/v1/auth/permissions').catch(() => ({})) : {};
  const before = JSON.stringify([permissions, needsSignIn]);
  if (enabled && !user) {
    void signedIn();
    if (loaded.user) return;
    [permissions, loaded] = [new Permissions('none', []), {}];
  } else if (!enabled) {
    [permissions, loaded] = [new Permissions('admin', ALL_KEYS, isReadOnly), {}];
  } else if (isStale) {
    if (granted.permissions || user !== loaded.user)
      permissions = new Permissions(duty, granted.permissions ?? ALL_KEYS, isReadOnly);
    loaded = { user, version: granted.permissions && version };
  }
  needsSignIn = enabled && !user;
  showUser(user);
  if (JSON.stringify([permissions, needsSignIn]) !== before) session.dispatchEvent(new Event('change'));
}

/** @param {string} path @returns {Promise<any>} */
async function read(path) {
  const response = await fetch(`${path}?timeout=${TIMEOUT_S}`, {
    cache: 'no-store',
    signal: AbortSignal.timeout(5_000 * TIMEOUT_S),
  });
  if (!response.ok) throw new Error(`${path}: HTTP ${response.status}`);
  return response.json();
}

/** Ends the session on all nodes and in all tabs. Only the server can delete the cookie. */
export async function signOut() {
  const response = await fetch(`/v1/auth/session?timeout=${SIGN_OUT_TIMEOUT_S}`, { method: 'DELETE' }).catch(() => null);
  if (!response?.ok && response?.status !== 401) {
    // A node deletes the cookie even if it cannot tell the other nodes.
    const state = await read('/v1/auth').catch(() => null);
    if (!state || state.user) {
      session.dispatchEvent(new Event('signouterror'));
      return;
    }
    sessionStorage.setItem(PARTIAL_SIGN_OUT, 'yes');
  }
  tabs?.postMessage({});
  void forgetSession();
}

/** Shows the signed-in user, and a button to sign in or out. @param {string | undefined} user */
function showUser(user) {
  patch(
    /** @type {HTMLElement} */ (document.getElementById('user')),
    user && [
      h('span', null, user),
      ' ',
      h('button', { type: 'button', onclick: () => session.dispatchEvent(new Event('signoutrequest')) }, 'Sign out'),
    ],
    needsSignIn && hasDeclined && h('button', { type: 'button', onclick: () => location.reload() }, 'Sign in'),
  );
}
