"""Measures the CPU time of common operations with few and with many groups.

Two clusters of three nodes take turns, and one client sends one request at a time. Each figure is the median of the rounds.
An operation's figure excludes the background work: that of an idle cluster for a read, and that of one put per second for
a write. The election timeouts are raised, so that a busy machine causes no elections.

The exit code is 1 if a narrow operation grows more than 1.5 ×, if another one grows faster than the groups, or if a leader
changes.
"""

import argparse
import base64
import contextlib
import dataclasses
import http.client
import json
import re
import socket
import statistics
import struct
import time
from collections.abc import Callable, Iterator
from typing import Any

from bench import publish
from bench.figures import Figure, figure_table
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.system import Failed, fetch

SETTINGS = ["raft.election_timeout_ms_min=4000", "raft.election_timeout_ms_max=5000", "http.request_timeout_ms=30000"]
NARROW_GROWTH_MAX = 1.5
DIRECTORIES = 10
BULK_KEYS, BULK_DIRECTORIES, BATCH_KEYS = 30_000, 3_000, 1_000
# Background work is periodic, so its turns are this many times as long.
BACKGROUND_FACTOR = 3
# The followers apply the last write within this time.
APPLY_S = 0.3
# The periodic round that follows a write ends within this time.
ROUND_S = 1.2


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Requests:
    """The operations of one client. Each takes its sequence number."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.connection = self.connect()
        self.watches: list[http.client.HTTPResponse] = []
        cluster.wait_until(lambda: fetch(f"http://{cluster.endpoints[0]}/health"), cluster.directory / "n1.log")
        for number in range(DIRECTORIES):
            self.call("PUT", f"/v1/kv//app/{number}/key", 1)
        for start in range(0, BULK_KEYS, BATCH_KEYS):
            keys = (f"/bulk/{n * BULK_DIRECTORIES // BULK_KEYS:05}/{n}" for n in range(start, start + BATCH_KEYS))
            self.call("POST", "/v1/batch", {"operations": [{"put": {"key": key, "value": "v" * 100}} for key in keys]})
        self.call("PUT", "/v1/services/web/one", {"address": "127.0.0.1", "port": 1, "ttl": 3600})
        self.call("PUT", "/v1/config/app/pool", {"size": 9})
        self.session = self.call("POST", "/v3/lease/grant", {"TTL": 3600})["ID"]

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.cluster.endpoints[0], timeout=REQUEST_TIMEOUT_S)

    def call(self, method: str, path: str, body: object = None) -> Any:
        self.connection.request(method, path, None if body is None else json.dumps(body), {"content-type": "application/json"})
        response = self.connection.getresponse()
        data = response.read()
        if response.status >= 300:
            raise Failed(f"{method} {path} returned {response.status}: {data[:200]!r}")
        return json.loads(data) if data.startswith(b"{") and "json" in response.getheader("content-type", "") else data

    @contextlib.contextmanager
    def watching(self, prefix: str, count: int) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            stack.callback(self.watches.clear)
            for _ in range(count):
                connection = stack.enter_context(contextlib.closing(self.connect()))
                connection.request("GET", f"/v1/watch?prefix={prefix}", headers={"accept": "application/x-ndjson"})
                self.watches.append(connection.getresponse())
            yield

    def put(self, number: int) -> None:
        self.call("PUT", f"/v1/kv//put/{number % DIRECTORIES}/key", 1)

    def slow_put(self, number: int) -> None:
        self.put(number)
        time.sleep(1)

    def put_and_get(self, number: int, serializable: bool) -> None:
        self.put(number)
        self.call("POST", "/v3/kv/range", {"key": encoded(f"/app/{number % DIRECTORIES}/key"), "serializable": serializable})

    def put_and_receive(self, _: int) -> None:
        revision = self.call("PUT", "/v1/kv//watched/a/key", 1)["revision"]
        for watch in self.watches:
            while json.loads(watch.readline()).get("revision") != revision:
                pass

    def put_and_delete_prefix(self, _: int) -> None:
        self.call("PUT", "/v1/kv//deleted/key", 1)
        self.call("POST", "/v3/kv/deleterange", {"key": encoded("/deleted/"), "range_end": encoded("/deleted0")})

    def lock(self, number: int) -> None:
        path = f"/v1/locks/job{number % DIRECTORIES}"
        held = self.call("POST", f"{path}/acquire", {"ttl": 60})
        self.call("POST", f"{path}/release", {"key": held["key"], "token": held["token"]})

    def etcd_lock(self, name: str) -> None:
        held = self.call("POST", "/v3/lock/lock", {"name": encoded(name), "lease": self.session})
        self.call("POST", "/v3/lock/unlock", {"key": held["key"]})

    def lease(self, number: int) -> None:
        lease = self.call("POST", "/v1/leases", {"ttl": 60})["lease"]
        self.call("PUT", f"/v1/kv//leased/{number % DIRECTORIES}/key?lease={lease}", 1)
        self.call("DELETE", f"/v1/leases/{lease}")

    def zookeeper_session(self, _: int) -> None:
        host, port = self.cluster.listeners["zookeeper"][0].rsplit(":", 1)
        connect, close = struct.pack(">iiqiqi16x", 44, 0, 0, 30_000, 0, 16), struct.pack(">iii", 8, 1, -11)
        with socket.create_connection((host, int(port)), REQUEST_TIMEOUT_S) as link, link.makefile("rb") as responses:
            for request in (connect, close):
                link.sendall(request)
                responses.read(int.from_bytes(responses.read(4)))

    def all_pages(self, _: int) -> None:
        pages = [self.call("GET", "/v1/kv?prefix=/bulk/")]
        while cursor := pages[-1].get("cursor"):
            pages.append(self.call("GET", f"/v1/kv?prefix=/bulk/&cursor={cursor}"))
        if (count := sum(len(page["items"]) for page in pages)) != BULK_KEYS:
            raise Failed(f"the listing returned {count} keys instead of {BULK_KEYS}")

    def leader_changes(self) -> float:
        pattern = r"^caucus_raft_leader_changes_total(?:\{.*\})? (\S+)$"
        return sum(map(float, re.findall(pattern, self.cluster.scrape(), re.MULTILINE)))


@dataclasses.dataclass
class Operation:
    name: str
    send: Callable[[Requests, int], object]
    writes: bool = True
    is_narrow: bool = True
    # The prefix and the number of the watches that are open during a turn.
    watches: tuple[str, int] = ("", 0)


def read(name: str, path: str, is_narrow: bool = True) -> Operation:
    return Operation(name, lambda client, number: client.call("GET", path.format(number % DIRECTORIES)), False, is_narrow)


IDLE = Operation("idle, per second", lambda _client, _number: time.sleep(1))
SLOW_PUTS = Operation("one put per second, per second", Requests.slow_put)
OPERATIONS = [
    Operation("put", Requests.put),
    read("get", "/v1/kv//app/{}/key"),
    Operation("put, then etcd get", lambda client, number: client.put_and_get(number, False)),
    read("listing of a directory", "/v1/kv?prefix=/app/{}/"),
    read("service lookup", "/v1/services/web"),
    read("configuration read", "/v1/config/app/pool"),
    Operation("HTTP lock and release", Requests.lock),
    Operation("etcd lock `/locks/job` and unlock", lambda client, _: client.etcd_lock("/locks/job")),
    Operation("lease with a key", Requests.lease),
    Operation("ZooKeeper session", Requests.zookeeper_session),
    Operation("put, 100 watches on its directory", Requests.put_and_receive, watches=("/watched/a/", 100)),
    Operation("put, then serializable etcd get", lambda client, number: client.put_and_get(number, True), is_narrow=False),
    read(f"wide listing of {DIRECTORIES} keys", "/v1/kv?prefix=/app/", is_narrow=False),
    Operation(f"wide listing of {BULK_KEYS:,} keys in pages", Requests.all_pages, writes=False, is_narrow=False),
    Operation("etcd lock `/job` and unlock", lambda client, _: client.etcd_lock("/job"), is_narrow=False),
    Operation("put, then wide deletion", Requests.put_and_delete_prefix, is_narrow=False),
    Operation("put, one wide watch", Requests.put_and_receive, is_narrow=False, watches=("/watched/", 1)),
    Operation("put, 100 wide watches", Requests.put_and_receive, is_narrow=False, watches=("/watched/", 100)),
    read(f"backup of {BULK_KEYS:,} keys", "/v1/backup", is_narrow=False)]


def turn(client: Requests, operation: Operation, seconds: int, background: float | None) -> float:
    """Returns the CPU milliseconds per operation above the rate `background`, or per second without that rate."""
    # The server may have closed the connection during the other cluster's turn.
    client.connection.close()
    with client.watching(*operation.watches):
        operation.send(client, 0)
        time.sleep(ROUND_S)
        count, before, begin = 0, machine.total_cpu_seconds(client.cluster), time.monotonic()
        while time.monotonic() < begin + seconds:
            count += 1
            operation.send(client, count)
        if background is not None:
            time.sleep(APPLY_S)
        used_ms, elapsed = 1000 * (machine.total_cpu_seconds(client.cluster) - before), time.monotonic() - begin
    return used_ms / elapsed if background is None else max(0.0, used_ms - background * elapsed) / count


def measure(clients: list[Requests], options: argparse.Namespace) -> list[Figure]:
    figures = []

    def add(operation: Operation, seconds: int, bound: str = "", backgrounds: list[float] | None = None) -> list[float]:
        rounds = [[turn(client, operation, seconds, backgrounds[at] if backgrounds else None)
                   for at, client in enumerate(clients)] for _ in range(options.rounds)]
        few, many = (statistics.median(turns) for turns in zip(*rounds, strict=True))
        machine.note(f"{operation.name}: {few:.2f} and {many:.2f} ms")
        figures.append(Figure(operation.name, "ms", many, bound, True, few))
        return [few, many]

    idle, writing = (add(operation, BACKGROUND_FACTOR * options.seconds) for operation in (IDLE, SLOW_PUTS))
    for operation in OPERATIONS:
        if options.only in operation.name:
            growth_max = NARROW_GROWTH_MAX if operation.is_narrow else options.many / options.few
            add(operation, options.seconds, f"≤ {growth_max:.1f}", writing if operation.writes else idle)
    return figures


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--few", type=cli.positive, default=3, help="the smaller number of groups [3]")
    parser.add_argument("--many", type=cli.positive, default=100, help="the larger number of groups [100]")
    parser.add_argument("--rounds", type=cli.positive, default=3, help="the turns per cluster and operation [3]")
    parser.add_argument("--seconds", type=cli.positive, default=2, help="the measured duration of a turn [2]")
    parser.add_argument("--only", default="", metavar="TEXT", help="measure only the operations whose names contain the text")
    cli.add_settings(parser, "the nodes")


def run(options: argparse.Namespace) -> int:
    if options.few >= options.many:
        raise cli.UsageError("--few must be less than --many")
    if not any(options.only in operation.name for operation in OPERATIONS):
        raise cli.UsageError(f"--only: no operation's name contains {options.only!r}")
    with cli.scratch(options) as directory, contextlib.ExitStack() as stack:
        clients = []
        for groups in (options.few, options.many):
            settings = [*SETTINGS, f"cluster.groups={groups}", *options.set]
            cluster = Cluster(f"groups-{groups}", directory, options.caucus, settings, protocols=["zookeeper"])
            stack.enter_context(cluster)
            clients.append(Requests(cluster))
            machine.settle(cluster)
        changes_before = sum(client.leader_changes() for client in clients)
        figures = measure(clients, options)
        changes = sum(client.leader_changes() for client in clients) - changes_before
    table = figure_table(figures, f"{options.many} groups", f"{options.few} groups")
    print(f"The figures come from {publish.build(options.caucus)}.", report.markdown(table),
          f"The replicas reported {changes:.0f} leader changes.", sep="\n\n")
    return int(changes > 0 or any(figure.is_unmet() for figure in figures))
