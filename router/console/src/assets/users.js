// @ts-check
/** The users page: users, their roles and passwords, and the authentication switch. */

import { Accounts, ROOT } from './accounts.js';
import { Problem, change, command, curl, segment } from './api.js';
import { checkbox, formDialog, input } from './form.js';
import { permissions } from './session.js';
import { Pager, act, badge, button, cliHint, labelled, rowActions, table } from './ui.js';
import { h, patch } from './view.js';

/** @param {import('./page.js').Page} page */
export function show(page) {
  const draw = () => {
    const [rows, controls] = pager.of(accounts.users, 'a user');
    const create = accounts.handler(() => edit(accounts));
    patch(
      page.root,
      authentication(accounts),
      permissions.canAdminister() && h('p', null, button('New user', create, 'main')),
      userTable(accounts, rows),
      controls,
      cliHint('caucus user list', curl('/v1/users')),
    );
  };
  const accounts = new Accounts(page, draw);
  const pager = new Pager(draw, (user) => `${user.name} ${user.roles.join(' ')}`);
  return accounts.follow();
}

/** @param {any} user */
function shownCredentials({ has_password: hasPassword, sasl, old_password_expires: expires }) {
  const rotation = expires && `, old password until ${new Date(expires * 1000).toLocaleString()}`;
  return [hasPassword ? 'password' : 'no password', sasl && ', SASL', rotation];
}

/** @param {Accounts} accounts @param {any[]} users */
function userTable(accounts, users) {
  const actions = (/** @type {any} */ user) => {
    const isRequired = accounts.enabled && user.name === ROOT;
    const onEdit = accounts.handler(() => edit(accounts, user));
    return rowActions(user.name, onEdit, isRequired ? null : accounts.handler(() => remove(user.name)));
  };
  return table(
    'Users',
    [
      { head: 'User', cell: (user) => user.name },
      { head: 'Roles', cell: (user) => user.roles.join(', ') || '–' },
      { head: 'Credentials', cell: shownCredentials },
      permissions.canAdminister() && { head: 'Actions', cell: actions },
    ],
    users,
    (user) => user.name,
    'No users.',
  );
}

/** @param {Accounts} accounts */
function authentication(accounts) {
  const { enabled, users } = accounts;
  // Without a password, the administrator could not sign in to the console afterwards.
  const hasRoot = users.some((user) => user.name === ROOT && user.roles.includes(ROOT) && user.has_password);
  const toggle = accounts.handler(() => setAuthentication(!enabled));
  return h(
    'p',
    { class: 'box row' },
    enabled ? badge('authentication enabled', 'good') : badge('authentication disabled', 'warn'),
    enabled ? 'Clients have the permissions of their roles. ' : 'Every client has full access. ',
    permissions.canAdminister() &&
      (enabled || hasRoot
        ? button(`${enabled ? 'Disable' : 'Enable'} authentication`, toggle, 'small')
        : 'To enable authentication, first create the user root with a password and the role root.'),
  );
}

/** @param {boolean} enabled */
function setAuthentication(enabled) {
  const yes = enabled ? 'Enable' : 'Disable';
  const effect = enabled
    ? 'All nodes will reject clients without credentials, including this console until you sign in.'
    : 'Every client that can reach a node will have full access to all keys and to the cluster.';
  const text = [h('p', null, effect), cliHint(`caucus auth ${yes.toLowerCase()}`)];
  return act({ title: `${yes} authentication?`, text, yes, isDanger: true }, async () => {
    await change('PUT', '/v1/auth', { enabled });
    return `Authentication is ${enabled ? 'enabled' : 'disabled'}.`;
  });
}

/** @param {Accounts} accounts @param {any} [user] */
function edit(accounts, user) {
  const secret = { type: 'password', autocomplete: 'new-password' };
  const hint = user
    ? 'An empty field keeps the password. A new password ends the user’s sessions and tokens.'
    : 'A user without a password needs a client certificate.';
  const roles = accounts.roles.map(({ name }) => checkbox('role', name, user?.roles.includes(name), name));
  const fields = [
    !user && labelled('Name', input('name', { required: true })),
    labelled('Password', input('password', secret), hint),
    labelled('Repeat the password', input('repeated', secret)),
    checkbox('sasl', 'Accept this password from ZooKeeper clients (SASL)', user?.sasl),
    h('fieldset', { class: 'choices' }, h('legend', null, 'Roles'), roles),
  ];
  return formDialog(user ? `Edit the user ${user.name}` : 'New user', fields, async (values) => {
    const name = user?.name ?? values.get('name');
    const body = { ...credentials(values, Boolean(user?.sasl)), roles: values.getAll('role') };
    await accounts.checkUnchanged('users', name, user);
    await change('PUT', `/v1/users/${segment(name)}`, body);
    return `The user ${name} was saved.`;
  });
}

/** @param {FormData} values @param {boolean} hadSasl */
function credentials(values, hadSasl) {
  const [password, sasl] = [values.get('password'), values.has('sasl')];
  if (password !== values.get('repeated')) throw new Problem({ title: 'not saved', detail: 'the passwords differ' });
  if (password) return { password, sasl };
  if (sasl !== hadSasl) throw new Problem({ title: 'not saved', detail: 'a change of the SASL setting requires a password' });
  return {};
}

/** @param {string} name */
function remove(name) {
  const text = [h('p', null, 'The user’s sessions and tokens end immediately.'), cliHint(command`caucus user delete ${name}`)];
  return act({ title: `Delete the user ${name}?`, text, yes: 'Delete', isDanger: true }, async () => {
    await change('DELETE', `/v1/users/${segment(name)}`);
    return `The user ${name} was deleted.`;
  });
}
