// @ts-check
/** Who uses the console, where rights are checked. The browser keeps a cookie that no script can read. */

import { h, patch } from './view.js';

/** @type {Promise<boolean> | null} */
let asking = null;
/** Pages ask again and again, and nobody wants to say no each time. */
let hasDeclined = false;

/** Asks for a name and a password; whether somebody has signed in. Whoever needs that meanwhile waits for the same. */
export async function signedIn() {
  if (hasDeclined) return false;
  asking ??= ask().finally(() => {
    asking = null;
  });
  return asking;
}

/** @returns {Promise<boolean>} */
function ask() {
  return new Promise((resolve) => {
    const trouble = h('p', { role: 'alert', class: 'bad' });
    const field = (/** @type {string} */ label, /** @type {object} */ props) =>
      h('label', null, label, h('input', { required: true, ...props }));
    const submit = async (/** @type {SubmitEvent} */ event) => {
      event.preventDefault();
      const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
      const refused = await open(String(form.get('user')), String(form.get('password')));
      if (refused === null) dialog.close('yes');
      else patch(trouble, refused);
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
        trouble,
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

/** Why not; `null`: the browser has the cookie. @param {string} user @param {string} password */
async function open(user, password) {
  const body = JSON.stringify({ user, password });
  const headers = { 'content-type': 'application/json' };
  try {
    const answer = await fetch('/v1/auth/session', { method: 'POST', body, headers });
    if (answer.ok) return null;
    return String((await answer.json()).detail);
  } catch {
    return 'this node does not answer';
  }
}

/** Shows who has signed in, and lets them out. */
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
    // The page says that the node doesn't answer.
  }
}
