"""Measures a user's small puts and gets beside noisy neighbours that have the recommended limits.

One node has three groups. The user sends 150 puts and 150 gets per second to all groups, and each latency starts at the
request's scheduled time. A neighbour has four clients and 50,000 keys (40 MB), or opens 900 idle connections. Control turns
without a neighbour precede and follow each neighbour's turn, and their pooled p99 is the reference. A turn is uninterrupted,
because a pause would refill the neighbour's allowance.

Each p99 may be three times the reference. No request of the user may fail, and each neighbour must complete a request.
The longest latency is reported too, because the limits make long transactions rare, but not shorter. A run takes five minutes.
"""

import argparse
import base64
import collections
import contextlib
import dataclasses
import http.client
import json
import math
import random
import resource
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from bench import load, tenancy
from bench.figures import Figure, figure_table
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import ALL_ROLES, Cluster
from lib.pyharness.system import Failed

RATE = 150
# The clients of each method. They keep the schedule through a stall of 0.2 s.
USER_CLIENTS = 30
NEIGHBOUR_CLIENTS = 4
IDLE_CONNECTIONS = 900
CONTROL_S = 6
# The allowance admits a whole listing every 12 s, and a transaction at most every three minutes.
TURN_S = {"connections": 10, "puts": 20, "listings": 60, "transactions": 150}
RETRY_PAUSE_S = 0.1
REFUSALS = (408, 429, 503, 504)
METHODS = ("PUT", "GET")

Request = tuple[str, str, bytes | None]


@dataclasses.dataclass
class Samples:
    """The user's latencies by method, which include failed requests, and the statuses of the user and the neighbour."""

    latencies_ms: dict[str, list[float]] = dataclasses.field(default_factory=lambda: {method: [] for method in METHODS})
    statuses: list[int] = dataclasses.field(default_factory=list)
    neighbour_statuses: list[int] = dataclasses.field(default_factory=list)

    def quantile_ms(self, method: str, quantile: float) -> float:
        ordered = sorted(self.latencies_ms[method])
        return ordered[math.ceil(quantile * len(ordered)) - 1]


class Client(http.client.HTTPConnection):
    """One connection of a user."""

    def __init__(self, cluster: Cluster, credentials: dict[str, str]) -> None:
        super().__init__(cluster.endpoints[0], timeout=300)
        self.credentials = credentials

    def call(self, request: Request) -> int:
        """Returns the status, and discards the body in pieces, so that the other threads keep running."""
        self.request(*request, self.credentials)
        response = self.getresponse()
        while response.read(1 << 16):
            pass
        return response.status


def noisy_request(name: str) -> Request:
    start, end, key = (base64.b64encode(text).decode() for text in (b"/noisy/", b"/noisy0", b"/noisy/key"))
    everything = {"key": start, "range_end": end}
    txn = {"success": [{"request_range": everything | {"sort_target": "VALUE", "sort_order": "ASCEND"}},
                       {"request_put": {"key": key, "value": key}}]}
    requests: dict[str, Request] = {
        "connections": ("GET", "/v1/kv?prefix=/noisy/none/", None),
        "puts": ("PUT", "/v1/kv//noisy/key", random.randbytes(1_000_000)),
        "listings": ("POST", "/v3/kv/range", json.dumps(everything).encode()),
        "transactions": ("POST", "/v3/kv/txn", json.dumps(txn).encode())}
    return requests[name]


def flood(client: Client, request: Request, stop: threading.Event, statuses: list[int]) -> None:
    # The user's clients start first, so that they see the neighbour's first request.
    stop.wait(RETRY_PAUSE_S)
    while not stop.is_set():
        try:
            status = client.call(request)
        except (OSError, http.client.HTTPException):
            if stop.is_set():
                return
            raise
        statuses.append(status)
        if status in REFUSALS:
            stop.wait(RETRY_PAUSE_S)


@contextlib.contextmanager
def neighbour(cluster: Cluster, name: str, statuses: list[int]) -> Iterator[None]:
    """Runs a neighbour during a block, and then cancels its pending requests."""
    credentials, request, stop = tenancy.sign_in(cluster, name), noisy_request(name), threading.Event()
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(NEIGHBOUR_CLIENTS) as pool:
        count = IDLE_CONNECTIONS if name == "connections" else NEIGHBOUR_CLIENTS
        clients = [stack.enter_context(contextlib.closing(Client(cluster, credentials))) for _ in range(count)]
        floods = []
        if name == "connections":
            statuses.extend(client.call(request) for client in clients)
        else:
            floods = [pool.submit(flood, client, request, stop, statuses) for client in clients]
        try:
            yield
        finally:
            stop.set()
            for connection in filter(None, (client.sock for client in clients)):
                # The server may have closed the connection.
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
        for future in floods:
            future.result()
    if unexpected := collections.Counter(status for status in statuses if status >= 300 and status not in REFUSALS):
        raise Failed(f"the neighbour with {name} received the statuses {dict(unexpected)}")


def measure(cluster: Cluster, credentials: dict[str, str], seconds: float, samples: Samples) -> None:
    start = time.monotonic() + RETRY_PAUSE_S

    def send(method: str, first: int) -> None:
        request = (method, f"/v1/kv//quiet/{first}/{method}", b"v" * 100 if method == "PUT" else None)
        with contextlib.closing(Client(cluster, credentials)) as client:
            client.connect()
            for number in range(first, math.ceil(seconds * RATE), USER_CLIENTS):
                due = start + (number + random.random()) / RATE
                time.sleep(max(0, due - time.monotonic()))
                samples.statuses.append(client.call(request))
                samples.latencies_ms[method].append(1000 * (time.monotonic() - due))

    with ThreadPoolExecutor(len(METHODS) * USER_CLIENTS) as pool:
        for future in [pool.submit(send, method, first) for method in METHODS for first in range(USER_CLIENTS)]:
            future.result()


def prepare(cluster: Cluster, options: argparse.Namespace) -> None:
    load.run(options.caucus, cluster.endpoints, "get", "--key-prefix", "/noisy", "--keys", options.keys, "--directories", 100,
             "--value-size", 800, "--warmup", "0s", "--duration", "100ms", timeout_s=120)
    cluster.request("/v1/txn", {"then": [{"put": {"key": f"/quiet/{n}/GET", "value": "v" * 100}} for n in range(USER_CLIENTS)]})
    limits = {} if options.unlimited else tenancy.ALLOWANCE
    for name in ("quiet", *options.neighbours):
        tenancy.add_user(cluster, name, "/quiet/" if name == "quiet" else "/noisy/", limits)
    tenancy.enable_authentication(cluster)
    machine.settle(cluster, 5)


def figures_of(name: str, beside: Samples, control: Samples) -> list[Figure]:
    completed = sum(status < 300 for status in beside.neighbour_statuses)
    return [*(Figure(f"{name}: {label} {method.lower()}", "ms", beside.quantile_ms(method, quantile), bound, True,
                     control.quantile_ms(method, quantile))
              for label, quantile, bound in (("p99 of a", 0.99, "≤ 3"), ("longest", 1, "")) for method in METHODS),
            Figure(f"{name}: the neighbour's completed requests", "", completed, "≥ 1"),
            Figure(f"{name}: the neighbour's refused requests", "", len(beside.neighbour_statuses) - completed)]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--neighbours", TURN_S)
    parser.add_argument("--keys", type=cli.positive, default=50_000, help="the neighbours' keys, of 800 bytes each [50000]")
    parser.add_argument("--percent", type=cli.positive, default=100, help="scales the duration of all turns [100]")
    parser.add_argument("--unlimited", action="store_true", help="set no limits; releases before 0.5.0 require this option")


def run(options: argparse.Namespace) -> int:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    control, turns, scale = Samples(), {name: Samples() for name in options.neighbours}, options.percent / 100
    with (cli.scratch(options) as directory,
          Cluster("caucus", directory, options.caucus, ["cluster.groups=3"], [ALL_ROLES]) as cluster):
        prepare(cluster, options)
        credentials = tenancy.sign_in(cluster, "quiet")
        measure(cluster, credentials, 1, Samples())
        measure(cluster, credentials, CONTROL_S * scale, control)
        for name, samples in turns.items():
            machine.note(f"beside {name}")
            with neighbour(cluster, name, samples.neighbour_statuses):
                measure(cluster, credentials, TURN_S[name] * scale, samples)
            # The rest of the neighbour's work must not raise the reference.
            machine.settle(cluster, 3)
            measure(cluster, credentials, CONTROL_S * scale, control)
    figures = [figure for name, samples in turns.items() for figure in figures_of(name, samples, control)]
    failed = sum(status >= 300 for samples in (control, *turns.values()) for status in samples.statuses)
    figures.append(Figure("the user's failed requests", "", failed, "≤ 0"))
    print(report.plain(figure_table(figures, "with the neighbour", "control")))
    return int(any(figure.is_unmet() for figure in figures))
