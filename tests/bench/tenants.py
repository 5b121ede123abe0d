"""Measures the memory of many tenants' connections on three nodes with the default limits.

Each tenant has a user, a role, a prefix and a quota. Each of its connections holds one gRPC watch, as those of a Kubernetes API
server do, and authenticates with a token, without TLS. Once all connections are open, every tenant writes a key. A connection
counts as working only if its watch delivers that value. The target is that all connections work.

The memory is the growth of the nodes' RSS, which excludes the kernel's socket buffers. One process per node holds the clients.
"""

import argparse
import concurrent.futures
import contextlib
import functools
import json
import resource
import time
import urllib.error
import urllib.request
from typing import Any

from bench.watch_stream import WatchStream, create_request
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster, dev_settings
from lib.pyharness.machine import MEBIBYTE, note
from lib.pyharness.system import NODES, Failed

TIMEOUT_S = 15
# No connection is opened later than this after the start, so that a run ends within two minutes.
OPENING_S = 90
SETUP_THREADS = 8
BATCH = 64
IDLE_S = 2
PASSWORD = "benchmark"


def value_of(tenant: str) -> str:
    return f"the value of {tenant}."


class Watch(WatchStream):
    """An HTTP/2 connection with one watch on a tenant's prefix."""

    def __init__(self, endpoint: str, tenant: str, token: str) -> None:
        super().__init__(endpoint, [create_request(f"/{tenant}/", f"/{tenant}0")], TIMEOUT_S, token)
        self.tenant = tenant


# The connections of this client process.
WATCHES: list[Watch] = []


def open_watches(endpoint: str, clients: list[tuple[str, str]], deadline: float) -> None:
    """Opens a watch for each tenant and token, until the first failure."""
    try:
        for start in range(0, len(clients), BATCH):
            if time.monotonic() > deadline:
                note(f"{endpoint}: out of time after {len(WATCHES):,} connections")
                return
            for watch in [Watch(endpoint, *client) for client in clients[start:start + BATCH]]:
                watch.receive()
                WATCHES.append(watch)
    except OSError as error:
        note(f"{endpoint}: connection {len(WATCHES) + 1:,} failed: {error}")


def count_working() -> int:
    working, deadline = 0, time.monotonic() + TIMEOUT_S
    for watch in WATCHES:
        watch.socket.settimeout(max(0, deadline - time.monotonic()) + 1e-6)
        with contextlib.suppress(OSError):
            working += value_of(watch.tenant).encode() in watch.receive()
    return working


def send(cluster: Cluster, method: str, path: str, body: object, token: str = "") -> Any:
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})
    request = urllib.request.Request(f"http://{cluster.endpoints[0]}{path}", json.dumps(body).encode(), headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        raise Failed(f"{method} {path}: {error.read().decode()}") from error


def add_tenant(cluster: Cluster, tenant: str) -> None:
    send(cluster, "PUT", f"/v1/roles/{tenant}", {"permissions": [{"access": "readwrite", "prefix": f"/{tenant}/"}]})
    send(cluster, "PUT", f"/v1/users/{tenant}", {"roles": [tenant], "password": PASSWORD})
    send(cluster, "PUT", f"/v1/quotas?prefix=/{tenant}/", {"keys": 100_000, "bytes": 1024 * MEBIBYTE})


def sign_in(cluster: Cluster, tenant: str) -> str:
    return str(send(cluster, "POST", "/v3/auth/authenticate", {"name": tenant, "password": PASSWORD})["token"])


def add_tenants(cluster: Cluster, count: int) -> list[tuple[str, str]]:
    """Creates the tenants and enables authentication. Returns each tenant's name and token."""
    tenants = [f"tenant-{number}" for number in range(count)]
    with concurrent.futures.ThreadPoolExecutor(SETUP_THREADS) as threads:
        list(threads.map(functools.partial(add_tenant, cluster), tenants))
        send(cluster, "PUT", "/v1/users/root", {"roles": ["root"], "password": PASSWORD})
        send(cluster, "PUT", "/v1/auth", {"enabled": True})
        return list(zip(tenants, threads.map(functools.partial(sign_in, cluster), tenants), strict=True))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--tenants", type=cli.positive, default=300, help="[300]")
    parser.add_argument("--connections", type=cli.positive, default=130, help="of one tenant, over all nodes [130]")
    cli.add_settings(parser, "all nodes")


def run(options: argparse.Namespace) -> int:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    deadline = time.monotonic() + OPENING_S
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(cli.scratch(options))
        cluster = stack.enter_context(Cluster("caucus", folder, options.caucus, [*dev_settings(), *options.set]))
        note(f"creating {options.tenants:,} tenants")
        tenants = add_tenants(cluster, options.tenants)
        clients = [tenant for tenant in tenants for _ in range(options.connections)]
        processes = [stack.enter_context(concurrent.futures.ProcessPoolExecutor(1)) for _ in range(NODES)]
        # The first node has hashed the passwords, and would reuse that memory.
        measured = cluster.pids()[1:]
        before = sum(map(machine.rss_bytes, measured))
        note(f"opening {len(clients):,} connections; the open file limit is {files_max:,}")
        for opening in [process.submit(open_watches, cluster.endpoints[node], clients[node::NODES], deadline)
                        for node, process in enumerate(processes)]:
            opening.result()
        for tenant, token in tenants:
            send(cluster, "PUT", f"/v1/kv/%2F{tenant}%2Fkey", value_of(tenant), token)
        working = [count.result() for count in [process.submit(count_working) for process in processes]]
        cpu_s = machine.total_cpu_seconds(cluster)
        time.sleep(IDLE_S)
        cores = (machine.total_cpu_seconds(cluster) - cpu_s) / IDLE_S / NODES
        after = sum(map(machine.rss_bytes, measured))
    each_kib = (after - before) / max(1, sum(working[1:])) / 1024
    print(report.plain([
        ["tenants", "connections", "working", "KiB per connection", "MiB per node", "idle cores per node"],
        [f"{len(tenants):,}", f"{len(clients):,}", f"{sum(working):,}", f"{each_kib:.0f}",
         f"{after / len(measured) / MEBIBYTE:,.0f}", f"{cores:.3f}"]]))
    return int(sum(working) < len(clients))
