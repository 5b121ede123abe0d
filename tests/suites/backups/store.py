"""A cluster, and the model of its keys at every revision. Every change must have an author that may make it."""

import bisect
import http.client
import json
import pathlib
import signal
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from lib.pyharness.cluster import ALL_ROLES, REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.system import Failed
from suites.backups.command import Clock
from suites.backups.verdict import Verdict

SHORT_TTL_S = 1
# Restores and imports skip at least a billion revisions, and no command writes as many as this.
REVISIONS_MAX = 100_000
# A node closes a connection after 75 idle seconds, so the client replaces it well before that.
IDLE_S_MAX = 10


class Record(NamedTuple):
    value: str
    content_type: str
    lease: str | None
    version: int
    create_revision: int
    revision: int

    @property
    def ttl(self) -> int:
        """A client ends each leased value with the TTL, so a copy of the key carries its true TTL."""
        return int(self.value.rpartition("ttl=")[2]) if self.lease else 0


class Change(NamedTuple):
    revision: int
    key: str
    before: Record | None
    after: Record | None


State = dict[str, Record]


def differences(found: Mapping[str, object], expected: Mapping[str, object]) -> str:
    keys = [key for key in sorted({*found, *expected}) if found.get(key) != expected.get(key)]
    return "; ".join(f"{key!r} is {found.get(key)} instead of {expected.get(key)}" for key in keys[:3])


class Store(Cluster):
    """The model covers the keys that start with a slash."""

    STOP_SIGNAL = signal.SIGKILL

    def __init__(self, directory: pathlib.Path, binary: pathlib.Path, groups: int, clock: Clock, verdict: Verdict) -> None:
        settings = ["node.threads=1", f"node.memory_bytes={1 << 30}", f"cluster.groups={groups}"]
        super().__init__(directory.name, directory.parent, binary, settings, [ALL_ROLES], ["zookeeper"])
        self.environment, self.verdict = clock.environment, verdict
        self.latest = 0
        self.states: list[tuple[int, State]] = [(0, {})]
        # The bounds of the last revision of each period of the clock. They differ if a lease expires just then.
        self.period_ends: list[tuple[int, int]] = []
        self.client_writes: set[tuple[int, str, str | None]] = set()
        # Each function returns whether its operation may have made a change.
        self.authors: list[Callable[[Change], bool]] = []
        self.long_leases: dict[str, int] = {}
        self.revoked: set[str] = set()
        self.holds: dict[str, int] = {}
        # The highest revisions of all requested compactions, and of those that may break holds.
        self.compacted = self.forced = 0
        self.may_lose_history = False

    def spawn(self, node: str, command: list[str], environment: dict[str, str] | None = None) -> pathlib.Path:
        return super().spawn(node, command, self.environment)

    def launch(self, node: int) -> None:
        super().launch(node)
        self.connection = http.client.HTTPConnection(self.endpoints[0], timeout=2 * REQUEST_TIMEOUT_S)
        self.last_request = time.monotonic()

    def start(self) -> None:
        super().start()
        self.id: str = self.request("/v1/cluster")["cluster_id"]
        self.options = ["--endpoints", f"http://{self.endpoints[0]}", "--timeout", str(REQUEST_TIMEOUT_S), "-o", "json"]

    def call(self, method: str, path: str, body: object = None, refusals: tuple[str, ...] = ()) -> Any:
        """Returns `None` if the error contains one of `refusals`."""
        if time.monotonic() - self.last_request > IDLE_S_MAX:
            self.connection.close()
        self.last_request = time.monotonic()
        self.connection.request(method, path, None if body is None else json.dumps(body).encode())
        response = self.connection.getresponse()
        text = response.read().decode()
        if response.status < 300:
            return json.loads(text or "{}")
        if any(refusal in text for refusal in refusals):
            return None
        raise Failed(f"{method} {path} at {self.name}: {text}")

    def write(self, values: Mapping[str, str | None], lease: str | None = None, refusals: tuple[str, ...] = ()) -> bool:
        """Puts or deletes keys as a client, in one transaction."""
        operations = [{"delete": {"key": key}} if value is None else {"put": {"key": key, "value": value, "lease": lease}}
                      for key, value in values.items()]
        done = self.call("POST", f"/v1/txn?timeout={REQUEST_TIMEOUT_S}", {"then": operations}, refusals)
        if done:
            self.client_writes.update((done["revision"], key, value) for key, value in values.items())
            self.verdict.trace.append(f"{self.name} revision {done['revision']}: {str(values)[:300]}")
        return bool(done)

    def clear(self, prefix: str) -> None:
        self.observe()
        if keys := self.at(self.latest, prefix):
            self.write(dict.fromkeys(keys))
            self.observe()

    def leases(self) -> dict[str, int]:
        return {lease["lease"]: lease["ttl"] for lease in self.call("GET", "/v1/leases?limit=1000")["leases"]}

    def may_end(self, record: Record | None) -> bool:
        return record is not None and (record.ttl == SHORT_TTL_S or record.lease in self.revoked)

    def at(self, revision: int, prefix: str = "") -> State:
        state = self.states[bisect.bisect_right(self.states, revision, key=lambda entry: entry[0]) - 1][1]
        return {key: record for key, record in state.items() if key.startswith(prefix)}

    def between(self, first: int, last: int, prefix: str) -> list[State]:
        return [self.at(revision, prefix) for revision in (first, *(at for at, _ in self.states if first < at <= last))]

    def read(self, query: str, prefix: str = "/") -> tuple[int, State] | None:
        page = self.call("GET", f"/v1/kv?prefix={prefix}&timeout={REQUEST_TIMEOUT_S}&{query}", refusals=("compacted",))
        if not page:
            return None
        return page["revision"], {
            item["key"]: Record(item.get("value", item.get("value64")), item["content_type"], item.get("lease"),
                                item["version"], item["create_revision"], item["revision"]) for item in page["items"]}

    def observe(self) -> None:
        """Reads all new revisions, and checks their changes."""
        while not (newest := self.read("consistency=global")):
            pass
        last, state = newest
        earlier = range(self.latest + 1, last)
        for revision in earlier if len(earlier) < REVISIONS_MAX else (*earlier[:20], *earlier[-60:]):
            if found := self.read(f"revision={revision}"):
                self.record(revision, found[1])
        self.record(last, state)

    def record(self, revision: int, state: State) -> None:
        previous, self.latest = self.states[-1][1], revision
        if state == previous:
            return
        self.states.append((revision, state))
        for key in sorted({*previous, *state}):
            before, after = previous.get(key), state.get(key)
            if before == after or (revision, key, after.value if after else None) in self.client_writes:
                continue
            if not after and self.may_end(before):
                self.verdict.event("key of an ended lease", key)
                continue
            change = Change(revision, key, before, after)
            self.verdict.require(any(author(change) for author in self.authors), "foreign-change",
                                 f"{key!r} changed from {before and before.value} to {after and after.value} "
                                 f"at revision {revision} of {self.name}, which no command was entitled to")

    def check_history(self) -> None:
        if self.may_lose_history:
            return
        listing = self.call("GET", "/v1/holds")
        oldest, holds = listing["oldest_revision"], {hold["name"]: hold for hold in listing["holds"]}
        floor = max(listing["floor"], oldest)
        self.verdict.require(floor <= self.compacted, "history-lost", f"{self.name} is compacted to {floor} without a request")
        self.compacted = max(self.compacted, floor)
        for name, revision in list(self.holds.items()):
            if name in holds and not holds[name]["broken"]:
                self.verdict.require(oldest <= revision, "history-lost", f"the hold {name} is intact without its history")
                continue
            self.verdict.require(name in holds and self.forced >= revision, "history-lost", f"the hold {name} was broken")
            del self.holds[name]

    def may_lack(self, revision: int) -> bool:
        """Whether an administrator may be unable to read a revision."""
        return revision < self.compacted and not any(held <= revision for held in self.holds.values())
