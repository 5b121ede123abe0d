// @ts-check
/** The roles page: key permissions, cluster privileges and limits. */

import { Accounts, ROOT } from './accounts.js';
import { change, command, curl, segment } from './api.js';
import { field, shown, textOf, toBase64 } from './bytes.js';
import { escaped } from './escapes.js';
import { checkbox, formDialog, input, select } from './form.js';
import { scopeOf } from './permissions.js';
import { permissions } from './session.js';
import { Pager, act, button, cliHint, count, labelled, rowActions, table } from './ui.js';
import { h, patch } from './view.js';

const PERMISSIONS_SHOWN = 8;
/** @type {Record<string, string>} */
const ACCESS = { readwrite: 'read and write', read: 'read', write: 'write' };
const SCOPES = { prefix: 'prefix', key: 'key', from: 'range' };
/** @type {Record<string, string>} */
const LIMITS = {
  requests_per_s: 'Requests per second',
  watches: 'Watches',
  leases: 'Leases',
  bytes_per_s: 'Bytes per second',
  scanned_bytes_per_s: 'Scanned bytes per second',
  expensive_requests: 'Concurrent expensive requests',
  connections: 'Connections',
};
const PRIVILEGES = {
  none: 'none',
  status: 'status: view the cluster',
  rebalance: 'rebalance: also change nodes and groups',
  admin: 'admin: also manage users, roles and quotas',
};

/** @param {import('./page.js').Page} page */
export function show(page) {
  const draw = () => {
    const [rows, controls] = pager.of(accounts.roles, 'a role');
    const create = accounts.handler(() => edit(accounts));
    patch(
      page.root,
      permissions.canAdminister() && h('p', null, button('New role', create, 'main')),
      roleTable(accounts, rows),
      controls,
      cliHint('caucus role list', curl('/v1/roles')),
    );
  };
  const accounts = new Accounts(page, draw);
  const pager = new Pager(draw, (role) => role.name);
  return accounts.follow();
}

/** @param {Accounts} accounts @param {any[]} roles */
function roleTable(accounts, roles) {
  const members = (/** @type {any} */ role) => accounts.users.filter((user) => user.roles.includes(role.name)).length;
  const actions = (/** @type {any} */ role) =>
    rowActions(
      role.name,
      accounts.handler(() => edit(accounts, role)),
      accounts.handler(() => remove(role.name, members(role))),
    );
  const limit = (/** @type {[string, any]} */ [name, most]) => h('div', null, `${LIMITS[name] ?? name}: ${count(most)}`);
  const privileges = (/** @type {any} */ role) => [role.duty, ...role.privileges].filter((name) => name !== 'none');
  return table(
    'Roles',
    [
      { head: 'Role', cell: (role) => role.name },
      { head: 'Permissions', cell: (role) => permissionList(role.permissions) },
      { head: 'Privileges', cell: (role) => privileges(role).join(', ') || '–' },
      { head: 'Limits', cell: (role) => (role.limits ? Object.entries(role.limits).map(limit) : '–') },
      { head: 'Users', isNumber: true, cell: (role) => count(members(role)) },
      permissions.canAdminister() && {
        head: 'Actions',
        cell: (role) => (role.name === ROOT ? h('span', { class: 'quiet' }, 'built in') : actions(role)),
      },
    ],
    roles,
    (role) => role.name,
  );
}

/** @param {any[]} granted */
function permissionList(granted) {
  if (granted.length === 0) return '–';
  const lines = granted.slice(0, PERMISSIONS_SHOWN).map((permission) => {
    const scope = scopeOf(permission);
    const [start, end] = [shown(field(permission, scope)), shown(field(permission, 'to'))];
    const keys = [start ? [`${scope} `, h('code', null, start)] : 'all keys', end && [' up to ', h('code', null, end)]];
    return h('div', null, `${ACCESS[permission.access]}: `, keys);
  });
  return [lines, granted.length > lines.length && h('small', null, `and ${granted.length - lines.length} more`)];
}

/** Renders the fields of a permission. Keys that a text field would alter are edited in base64. @param {any} permission */
function permissionRow(permission) {
  const scope = scopeOf(permission);
  const bounds = [field(permission, scope), field(permission, 'to')];
  const isBase64 = bounds.map(textOf).some((text) => text === null || escaped(text) !== text);
  const [start, end] = bounds.map(isBase64 ? toBase64 : shown);
  // The scope "all keys" is explicit, so that a field left empty grants nothing.
  const chosen = scope === 'prefix' && !start ? 'all' : scope;
  const startField = input('start', { value: start, 'aria-label': 'Key or prefix', placeholder: '/app/' });
  const endField = input('end', { value: end, 'aria-label': 'End of the range', placeholder: 'exclusive end' });
  const update = () => {
    startField.hidden = scopeField.value === 'all';
    startField.required = !startField.hidden;
    endField.hidden = scopeField.value !== 'from';
  };
  const scopes = Object.entries({ ...SCOPES, all: 'all keys' });
  const scopeField = select('scope', scopes, permission.isNew ? 'prefix' : chosen, { 'aria-label': 'Scope', onchange: update });
  /** @type {HTMLElement} */
  const row = h(
    'div',
    { class: 'row permission' },
    select('access', Object.entries(ACCESS), permission.access, { 'aria-label': 'Access' }),
    [scopeField, startField, endField, isBase64 && h('small', null, 'base64')],
    input('suffix', { type: 'hidden', value: isBase64 ? '64' : '' }),
    h('button', { type: 'button', class: 'plain', 'aria-label': 'Remove the permission', onclick: () => row.remove() }, '×'),
  );
  update();
  return row;
}

/** @param {FormData} values */
function permissionsOf(values) {
  const [scopes, starts, ends, suffixes] = ['scope', 'start', 'end', 'suffix'].map((name) => values.getAll(name));
  return values.getAll('access').map((access, at) => {
    if (scopes[at] === 'all') return { access, prefix: '' };
    const end = scopes[at] === 'from' && ends[at] ? { [`to${suffixes[at]}`]: ends[at] } : {};
    return { access, [`${scopes[at]}${suffixes[at]}`]: starts[at], ...end };
  });
}

/** @param {Accounts} accounts @param {any} [role] */
function edit(accounts, role) {
  const rows = h('div', null, role?.permissions.map(permissionRow));
  const add = () => rows.appendChild(permissionRow({ access: 'readwrite', prefix: '', isNew: true })).firstChild.focus();
  const maximum = (/** @type {string} */ name) => (name.includes('bytes') ? Number.MAX_SAFE_INTEGER : 2 ** 32 - 1);
  // Only 0 removes a cost limit.
  const cleared = (/** @type {string} */ name) => (role?.limits?.[name] ? 0 : undefined);
  const limits = Object.entries(LIMITS).map(([name, label]) =>
    labelled(
      label,
      input(name, { type: 'number', min: 1, max: maximum(name), value: role?.limits?.[name], placeholder: 'none' }),
    ),
  );
  const compacts = Boolean(role?.privileges.includes('compact'));
  const fields = [
    !role && labelled('Name', input('name', { required: true })),
    h('fieldset', null, h('legend', null, 'Permissions'), rows, button('Add a permission', add, 'small')),
    labelled('Cluster privilege', select('duty', Object.entries(PRIVILEGES), role?.duty ?? 'none')),
    checkbox('compact', 'Allow compaction of the history of all keys (admin includes this)', compacts),
    h('fieldset', { class: 'row' }, h('legend', null, 'Limits per user and node'), limits),
  ];
  return formDialog(role ? `Edit the role ${role.name}` : 'New role', fields, async (values) => {
    const name = role?.name ?? values.get('name');
    // An unchanged setting is omitted, so that the privilege that `admin` implies does not become explicit.
    const isKept = values.has('compact') === compacts && (role?.duty !== 'admin' || values.get('duty') === 'admin');
    await accounts.checkUnchanged('roles', name, role);
    await change('PUT', `/v1/roles/${segment(name)}`, {
      permissions: permissionsOf(values),
      duty: values.get('duty'),
      privileges: isKept ? undefined : ['compact'].filter((privilege) => values.has(privilege)),
      limits: Object.fromEntries(Object.keys(LIMITS).map((key) => [key, Number(values.get(key)) || cleared(key)])),
    });
    return `The role ${name} was saved.`;
  });
}

/** @param {string} name @param {number} members */
function remove(name, members) {
  const effect = `${count(members)} ${members === 1 ? 'user loses' : 'users lose'} the role’s permissions immediately.`;
  const text = [h('p', null, effect), cliHint(command`caucus role delete ${name}`)];
  return act({ title: `Delete the role ${name}?`, text, yes: 'Delete', isDanger: true }, async () => {
    await change('DELETE', `/v1/roles/${segment(name)}`);
    return `The role ${name} was deleted.`;
  });
}
