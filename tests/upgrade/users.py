"""Sends the requests of authenticated users through a rolling upgrade: retries, lease operations and restores of znodes.

The phase has a cluster of its own, because the other checks send no credentials.
"""

import base64
import contextlib
import json
import pathlib
import uuid
from typing import Any

from lib.pyharness.system import Failed
from upgrade import znodes
from upgrade.cluster import MixedCluster, eventually, expect, finalize

PASSWORD = "upgrade-password"
LEASE = {"ttl": 3600}
DENIED = 403
READ, ALL = 1, 31


class User:
    """A user's requests."""

    def __init__(self, cluster: MixedCluster, name: str) -> None:
        self.cluster, self.name = cluster, name

    def ask(self, node: int, request: str, body: object = None, key: str = "") -> tuple[int, str]:
        """`request` has the method and the path, and `key` is an idempotency key."""
        headers = {"authorization": "Basic " + base64.b64encode(f"{self.name}:{PASSWORD}".encode()).decode()}
        method, path = request.split()
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        return self.cluster.ask(node, method, path, data, headers | ({"idempotency-key": key} if key else {}))

    def call(self, node: int, request: str, body: object = None, key: str = "") -> Any:
        status, text = self.ask(node, request, body, key)
        if status >= 300:
            raise Failed(f"{request} of {self.name} failed on node {node}: {text}")
        return json.loads(text or "null")


def sized(data: bytes) -> bytes:
    assert len(data) < 128, "the length must fit a varint of one byte"
    return bytes([len(data)]) + data


def field(tag: int, value: int | bytes) -> bytes:
    return bytes([tag << 3, value]) if isinstance(value, int) else bytes([tag << 3 | 2]) + sized(value)


def backup_entry(path: bytes, data: bytes, permissions: int) -> bytes:
    """A znode whose ACL gives everyone these permissions."""
    acl = field(6, field(1, permissions) + field(2, b"world") + field(3, b"anyone"))
    return sized(field(1, field(1, b"/@zk/main" + path) + field(2, field(3, 1) + field(6, data) + field(8, acl))))


class Users:
    """The users of the old release, with the responses that their retries must repeat."""

    def __init__(self, cluster: MixedCluster) -> None:
        self.cluster = cluster
        self.keys = list(cluster.key_per_group().values())
        self.responses: list[tuple[User, str, list[Any]]] = []
        self.leases: list[tuple[User, str]] = []
        znodes.exercise(cluster.listeners["zookeeper"], b"/tree", cluster.put_znode)
        for role, prefix in (("owner", "/spread"), ("other", "/other/")):
            cluster.command("role", "set", role, "--readwrite", prefix, "--readwrite", "/@zk/")
        for name, role in (("root", "root"), ("ann", "owner"), ("bob", "other")):
            cluster.command("user", "set", name, "--roles", role, "--new-password", PASSWORD)
        cluster.command("auth", "enable")
        self.root, self.ann, self.bob = (User(cluster, name) for name in ("root", "ann", "bob"))

    def add(self, name: str) -> User:
        self.root.call(1, f"PUT /v1/users/{name}", {"password": PASSWORD, "roles": ["owner"]})
        return User(self.cluster, name)

    def send_keyed(self, user: User, node: int, key: str) -> list[Any]:
        """Sends a grant, a put and a cross-group transaction with an idempotency key."""
        txn = {"then": [{"increment": {"key": name, "by": 1}} for name in self.keys]}
        return [user.call(node, "POST /v1/leases", LEASE, key)["lease"],
                user.call(node, "PUT /v1/kv//spread/put", 1, key)["revision"],
                user.call(node, "POST /v1/txn", txn, key)["revision"]]

    def check_retries(self, user: User, node: int, key: str) -> None:
        """Sends new requests through one node, and repeats all earlier ones through every node."""
        self.responses.append((user, key, self.send_keyed(user, node, key)))
        for other in self.cluster.nodes:
            for sender, earlier, response in self.responses:
                expect(f"the retry {earlier} through node {other}", self.send_keyed(sender, other, earlier), response)
        expect("the increments", {user.call(node, f"GET /v1/kv/{name}")["value"] for name in self.keys}, {len(self.responses)})

    def check_leases(self, user: User, node: int) -> None:
        """Uses and revokes a new lease and the lease of the previous call, and leaves another one for the next call."""
        fresh, kept = ((user, user.call(node, "POST /v1/leases", LEASE)["lease"]) for _ in range(2))
        attached = []
        for owner, lease in (*self.leases, fresh):
            for other in self.cluster.nodes:
                for request, body in ((f"PUT /v1/kv//other/key?lease={lease}", 1), (f"DELETE /v1/leases/{lease}", None)):
                    expect(f"another user's {request}", self.bob.ask(other, request, body)[0], DENIED)
                names = [f"{name}-{lease}-{other}" for name in self.keys]
                owner.call(other, f"PUT /v1/kv/{names[0]}?lease={lease}", 1)
                puts = [{"put": {"key": name, "value": 1, "lease": lease}} for name in names[1:]]
                owner.call(other, "POST /v1/txn", {"then": puts})
                owner.call(other, f"POST /v1/leases/{lease}/keepalive")
                attached += names
            owner.call(node, f"DELETE /v1/leases/{lease}")
            expect("a second revocation", owner.ask(node, f"DELETE /v1/leases/{lease}")[0], 404)
        self.leases = [kept]
        eventually("the revocations", lambda: all(user.ask(node, f"GET /v1/kv/{name}")[0] == 404 for name in attached))

    def check_restores(self, node: int) -> None:
        """An ACL stops the restores of other users, but not those of its importer."""
        expected = {}
        for permissions in (READ, ALL):
            path = f"/{uuid.uuid4().hex}".encode()
            for data in (b"old", b"ann"):
                self.ann.call(node, "POST /v1/restore", backup_entry(path, data, permissions))
            is_protected = permissions == READ
            status, text = self.bob.ask(node, "POST /v1/restore", backup_entry(path, b"bob", ALL))
            expect(f"the status of the restore {text}", status, DENIED if is_protected else 200)
            expected[path] = znodes.sized(b"ann" if is_protected else b"bob")
        with contextlib.ExitStack() as stack:
            for endpoint in self.cluster.listeners["zookeeper"]:
                session = znodes.Session(endpoint, stack)
                session.authenticate(f"ann:{PASSWORD}".encode())
                expect("the restored znodes", {it: session.call(znodes.GET_DATA, it, b"\0")[:7] for it in expected}, expected)

    def check(self, node: int) -> None:
        self.check_retries(self.ann, node, f"key-{len(self.responses)}")
        self.check_leases(self.ann, node)
        self.check_restores(node)

    def check_separation(self) -> None:
        """No user receives another's response, and a recreated user inherits no lease."""
        _, key, (lease, *_) = self.responses[-1]
        other_lease = self.bob.call(1, "POST /v1/leases", LEASE, key)["lease"]
        newcomer = self.add("cleo")
        self.check_retries(newcomer, 2, key)
        if lease in (other_lease, self.responses[-1][2][0]):
            raise Failed("two users have received the same lease")
        self.check_leases(newcomer, 3)
        for name, owned in (("ann", lease), ("cleo", self.leases[0][1])):
            self.root.call(1, f"DELETE /v1/users/{name}")
            expect(f"a revocation by the recreated {name}", self.add(name).ask(2, f"DELETE /v1/leases/{owned}")[0], DENIED)


def upgrade_with_users(cluster: MixedCluster, old: pathlib.Path, new: pathlib.Path) -> None:
    users = Users(cluster)
    users.check(1)
    for node in sorted(cluster.nodes):
        # Upgrade, roll back, and upgrade again.
        for binary in (new, old, new):
            cluster.install(node, binary)
            users.check(node)
        users.check(node % len(cluster.nodes) + 1)
    finalize(lambda method, path: users.root.call(1, f"{method} {path}"))
    for node in cluster.nodes:
        users.check(node)
    users.check_separation()
    cluster.command("group", "verify", "--user", f"root:{PASSWORD}")
    print("the retries, leases and restores of users are correct before and after finalization", flush=True)
