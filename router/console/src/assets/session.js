// @ts-check
/** Sign-in for clusters with authentication enabled. The browser keeps the session in an HttpOnly cookie. */

import { h, patch } from './view.js';

/** @type {Promise<boolean> | null} */
let pendingSignIn = null;
/** Pages poll, so the dialog must not reopen after the user has cancelled it. */
let hasDeclined = false;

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
    const errorText = h('p', { role: 'alert', class: 'bad' });
    const field = (/** @type {string} */ label, /** @type {object} */ props) =>
      h('label', null, label, h('input', { required: true, ...props }));
    const submit = async (/** @type {SubmitEvent} */ event) => {
      event.preventDefault();
      const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
      const refused = await open(String(form.get('user')), String(form.get('password')));
      if (refused === null) dialog.close('yes');
      else patch(errorText, refused);
    };
    const dialog = h(
      'dialog',
      { 'aria-labelledby': 'sign-in' },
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
          h('button', { type: 'button', onclick: () => dialog.close('') }, 'Cancel'),
          h('button', { type: 'submit', class: 'main' }, 'Sign in'),
        ),
      ),
    );
    dialog.onclose = () => {
      dialog.remove();
      hasDeclined = dialog.returnValue !== 'yes';
      resolve(!hasDeclined);
      void showUser();
    };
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

/** Shows the signed-in user and a sign-out button. */
export async function showUser() {
  const place = /** @type {HTMLElement} */ (document.getElementById('user'));
  const leave = async () => {
    await fetch('/v1/auth/session', { method: 'DELETE' });
    location.reload();
  };
  const button = (/** @type {string} */ word, /** @type {() => void} */ onclick) =>
    h('button', { type: 'button', onclick }, word);
  try {
    const { enabled, user } = await (await fetch('/v1/auth', { cache: 'no-store' })).json();
    const out = user && [h('span', null, user), ' ', button('Sign out', leave)];
    patch(place, out || (enabled && hasDeclined && button('Sign in', () => location.reload())));
  } catch {
    // The page itself reports that the node is unreachable.
  }
}
