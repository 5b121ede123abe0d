"""The traffic of an API server, through etcd's JSON gateway. A fixed set of keys keeps the live data constant."""

import contextlib
import json
import time
from base64 import b64decode, b64encode
from typing import Any

from long.endurance.checker import JOURNAL, Event, Message, Read, State, Write
from long.endurance.clusters import Client, SecureCluster, Unavailable
from long.endurance.world import REGISTRY, ZNODES, World, digest
from suites.standby.checker import require
from suites.standby.stores import encode, prefix_range

DIRECTORIES = tuple(f"{REGISTRY}{kind}/" for kind in ("pods", "nodes", "secrets", "leases"))
LEASED = f"{REGISTRY}events/"
OBJECTS = 12
TTL_S = 5
WATCH_S = 20
EVENTS = ("create", "update", "delete", "conflict", "two-key transaction", "leased key", "list", "standby read", "denial",
          JOURNAL, "informer", "standby informer", "resumed watch")


def state_of(pairs: list[Any]) -> State:
    """Omits the keys that the server writes, such as the metadata of znodes."""
    found = {b64decode(it["key"]).decode("latin-1"): (digest(b64decode(it.get("value", ""))), int(it["mod_revision"]))
             for it in pairs}
    return {key: it for key, it in found.items() if key.startswith((REGISTRY, ZNODES)) and key[-1] != "/" and "\0" not in key}


def list_keys(client: Client, prefix: str, floor: int = 0) -> Read:
    """Reads all pages at the revision of the first."""
    request: dict[str, object] = {**prefix_range(prefix), "limit": OBJECTS // 2 if prefix in DIRECTORIES else 30}
    read = Read(prefix, {}, 0, floor)
    while True:
        page = client.call("/v3/kv/range", request)
        read.revision = read.revision or int(page["header"]["revision"])
        read.state |= state_of(page.get("kvs", []))
        if not page.get("more"):
            return read
        start = b64decode(page["kvs"][-1]["key"]) + b"\0"
        # The recipes' keys and an hour of recorded responses precede the znodes, and are no part of the state.
        start = max(start, b"/@zk/")
        request |= {"key": b64encode(start).decode(), "revision": read.revision}


class ApiServer:
    def __init__(self, world: World, name: str) -> None:
        self.world, self.random, self.client = world, world.random(name), Client(world.primary, "kube")
        self.cache: dict[str, int] = {}

    def step(self) -> None:
        self.random.choices([self.change, self.relist, self.lease, self.trespass], [30, 6, 2, 1])[0]()

    def key(self, directory: str) -> str:
        return f"{directory}{self.random.randrange(OBJECTS):02}"

    def value(self) -> str:
        return self.random.randbytes(self.random.choice([50, 400, 3000])).hex()

    def change(self) -> None:
        key, other = map(self.key, self.random.sample(DIRECTORIES, 2))
        kind = self.random.choice(["update", "update", "delete", "two-key transaction"]) if self.cache.get(key) else "create"
        keys = [key, other] if kind == "two-key transaction" else [key]
        self.transact(kind, {it: None if kind == "delete" else self.value() for it in keys}, self.cache.get(key, 0))

    def lease(self) -> None:
        expiry = time.monotonic() + TTL_S
        lease = self.client.call("/v3/lease/grant", {"TTL": TTL_S})["ID"]
        self.transact("leased key", {self.key(LEASED): self.value()}, 0, lease, expiry)

    def transact(self, kind: str, values: dict[str, str | None], expected: int, lease: str = "0",
                 expiry: float | None = None) -> bool:
        """Writes if the first key has the expected revision, and otherwise reads that key."""
        world, key = self.world, next(iter(values))
        changes = {it: value and digest(value.encode()) for it, value in values.items()}
        world.history.append(write := Write(changes, {key: expected}, world.reached["etcd"], expiry=expiry))
        response = self.client.call("/v3/kv/txn", {
            "compare": [{"key": encode(key), "target": "MOD", "result": "EQUAL", "mod_revision": expected}],
            "success": [{"request_put": {"key": encode(it), "value": encode(value), "lease": lease}} if value
                        else {"request_delete_range": {"key": encode(it)}} for it, value in values.items()],
            "failure": [{"request_range": {"key": encode(key)}}]})
        write.revision = int(response["header"]["revision"])
        world.reach("etcd", write.revision)
        if response.get("succeeded"):
            write.outcome = "applied"
            self.cache |= {it: write.revision if value else 0 for it, value in values.items()}
            world.event(kind)
            return True
        write.outcome = "rejected"
        state = state_of(response["responses"][0]["response_range"].get("kvs", []))
        world.history.append(Read(key, state, write.revision, write.floor))
        self.cache[key] = state[key][1] if state else 0
        world.event("conflict")
        return False

    def relist(self) -> None:
        read = list_keys(self.client, self.random.choice([REGISTRY, *DIRECTORIES]), self.world.reached["etcd"])
        self.world.history.append(read)
        self.world.reach("etcd", read.revision)
        self.cache |= {key: revision for key, (_, revision) in read.state.items()}
        self.world.event("list")

    def trespass(self) -> None:
        try:
            list_keys(self.client, ZNODES)
        except Unavailable as error:
            if "permission denied" not in str(error):
                raise
            self.world.event("denial")
        else:
            require(False, "changed-setting", f"the user kube can read {ZNODES}")


def read_standby(world: World, client: Client) -> None:
    world.history.append(read := list_keys(client, "/"))
    if read.revision > world.reached["standby"]:
        world.reach("standby", read.revision)
        world.event("standby read")


class Informer:
    """Lists a prefix, and then watches it through changing nodes. Only a compaction causes another list."""

    def __init__(self, world: World, name: str, cluster: SecureCluster, user: str, prefix: str) -> None:
        self.world, self.name, self.prefix, self.client = world, name, prefix, Client(cluster, user)
        self.position: int | None = None

    def relist(self) -> Read:
        self.world.history.append(read := list_keys(self.client, self.prefix))
        self.position = read.revision
        self.world.reach(self.name, read.revision)
        return read

    def step(self) -> None:
        after = self.relist().revision if self.position is None else self.position
        request = {**prefix_range(self.prefix), "start_revision": after + 1, "progress_notify": True}
        deadline = time.monotonic() + WATCH_S
        with contextlib.closing(self.client):
            for line in self.client.stream("/v3/watch", {"create_request": request}):
                result = json.loads(line).get("result", {}) if line.endswith(b"\n") else {}
                if int(result.get("compact_revision", 0)):
                    require(self.name != JOURNAL, "lost-history", f"the history after revision {after} is compacted")
                    self.position = None
                if not result or result.get("canceled") or self.position is None:
                    raise Unavailable(f"the watch of the {self.name} ended: {line[:300]!r}")
                if not result.get("created"):
                    self.position = after = self.receive(result, after)
                elif self.world.events[self.name]:
                    self.world.event("resumed watch")
                if time.monotonic() > deadline or self.world.ended.is_set():
                    return

    def receive(self, result: Any, after: int) -> int:
        received = result.get("events", [])
        events: list[Event] = [(revision, key, None if it.get("type") == "DELETE" else value)
                               for it in received for key, (value, revision) in state_of([it["kv"]]).items()]
        through = int(received[-1]["kv"]["mod_revision"] if received else result["header"]["revision"])
        self.world.history.append(Message(self.name, self.prefix, after, through, events, time.monotonic()))
        self.world.reach(self.name, through)
        if events:
            self.world.event(self.name)
        return through
