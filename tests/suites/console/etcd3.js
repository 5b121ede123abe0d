/**
 * Tests the Node.js etcd client with TLS and authentication. Usage: node etcd3.js ENDPOINTS CA USER:PASSWORD OTHER:PASSWORD.
 * The second user may only read and write under /own/.
 */

import { deepEqual, equal, rejects } from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { Etcd3, EtcdLockFailedError, EtcdPermissionDeniedError } from 'etcd3';

const [endpoints, ca, ...users] = process.argv.slice(2);
const [root, other] = users.map((user) => {
  const [username, password] = user.split(':');
  return new Etcd3({
    hosts: endpoints.split(','),
    credentials: { rootCertificate: readFileSync(ca) },
    auth: { username, password },
  });
});

await root.put('/own/a').value('1');
equal(await other.get('/own/a').string(), '1');
await rejects(async () => other.get('/else').string(), EtcdPermissionDeniedError);
await rejects(async () => other.put('/else').value('1'), EtcdPermissionDeniedError);
await rejects(async () => other.role('any').create(), EtcdPermissionDeniedError);

const watcher = await other.watch().prefix('/own/').create();
const seen = new Promise((resolve) => {
  watcher.on('put', (pair) => resolve([pair.key.toString(), pair.value.toString()]));
});
const done = await other.if('/own/b', 'Create', '==', 0).then(other.put('/own/b').value('2')).commit();
equal(done.succeeded, true);
deepEqual(await seen, ['/own/b', '2']);
await watcher.cancel();

const lease = other.lease(60);
await lease.put('/own/leased').value('x');
deepEqual(await other.getAll().prefix('/own/').keys(), ['/own/a', '/own/b', '/own/leased']);
await lease.revoke();
equal(await other.get('/own/leased').exists(), false);

const lock = other.lock('/own/lock');
await lock.acquire();
await rejects(async () => other.lock('/own/lock').acquire(), EtcdLockFailedError);
await lock.release();
await other.delete().prefix('/own/');
equal(await root.getAll().prefix('/own/').count(), 0);
root.close();
other.close();
