// @ts-check
/** The data of the users page and the roles page. */

import { Problem, get } from './api.js';
import { every, showError } from './page.js';
import { ALL_KEYS } from './permissions.js';
import { refreshSession } from './session.js';

const REFRESH = 3_000;
export const ROOT = 'root';
/** The API lists the built-in role only if it has a record. */
const ROOT_ROLE = { name: ROOT, duty: 'admin', privileges: ['compact'], permissions: ALL_KEYS };

export class Accounts {
  /** @param {import('./page.js').Page} page @param {() => void} draw */
  constructor(page, draw) {
    this.page = page;
    this.draw = draw;
    this.version = -1;
    this.enabled = false;
    /** @type {any[]} */
    this.users = [];
    /** @type {any[]} */
    this.roles = [];
  }

  follow() {
    return every(this.page, REFRESH, () => this.load());
  }

  /** The lists can be long, so they are fetched only after a change. */
  async load() {
    const { signal } = this.page;
    const { version, enabled } = await get('/v1/auth', signal);
    if (version === this.version) return;
    const [{ users }, { roles }] = await Promise.all([get('/v1/users', signal), get('/v1/roles', signal)]);
    const custom = roles.filter((/** @type {any} */ role) => role.name !== ROOT);
    Object.assign(this, { version, enabled, users, roles: [ROOT_ROLE, ...custom] });
    this.draw();
  }

  /** Returns a handler that runs an action and then reloads. @param {() => Promise<unknown>} action */
  handler(action) {
    return async () => {
      await action();
      // The action may have changed the permissions of the signed-in user.
      await refreshSession();
      await this.load().catch((error) => this.page.signal.aborted || showError(error));
    };
  }

  /**
   * Fails if a record has changed since its form was opened. The check is not atomic with the write that follows.
   * @param {'users' | 'roles'} list
   * @param {string} name
   * @param {any} original `undefined` for a new record
   */
  async checkUnchanged(list, name, original) {
    await this.load();
    const current = this[list].find((record) => record.name === name);
    if (JSON.stringify(current) === JSON.stringify(original)) return;
    const detail = original ? `another client has changed ${name}; cancel, and edit it again` : `${name} already exists`;
    throw new Problem({ title: 'not saved', detail });
  }
}
