"""Measures the effect of rebalancing on clients.

Three nodes with three groups store MIB MiB of values. While 64 clients overwrite other keys at half their peak rate, groups and
a node are added and removed again. For each operation, the benchmark reports its duration, the data moved between groups, the
clients' results and how long vnodes were frozen. It also reports the peak write throughput with 4 groups and with 12.
"""

import argparse
import collections
import json
import statistics
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

from bench import load
from harness import cli
from harness.cluster import Cluster, dev_settings, quantile_bound
from harness.machine import MEBIBYTE, Measurement
from harness.system import NODES

CLIENTS = 64
VALUE_BYTES = 16 << 10
QUIET_S = 8
LIMIT_S = 600
MOVED_BYTES = "caucus_shard_moved_bytes_total"
FREEZE_SECONDS = "caucus_shard_move_still_seconds"


def operate(cluster: Cluster, *words: object) -> Any:
    # Some commands print more than one JSON document.
    return json.JSONDecoder().raw_decode(cluster.command(*words, "-o", "json"))[0]


def puts(cluster: Cluster, *options: object) -> Measurement:
    """Runs clients that overwrite keys, and returns their report."""
    return load.run(cluster.binary, cluster.endpoints, "put", "--clients", CLIENTS, *options, timeout_s=LIMIT_S)


def add_node(cluster: Cluster) -> None:
    _, endpoint = cluster.join()
    cluster.endpoints.append(endpoint)


def remove_groups(cluster: Cluster, groups: Iterable[int]) -> None:
    for group in groups:
        operate(cluster, "group", "remove", group)


def is_even(cluster: Cluster) -> bool:
    """Whether no moves remain, and no group or node is waiting for its first share."""
    plan, now = cluster.request("/v1/rebalance/plan"), operate(cluster, "rebalance")
    is_waiting = any(group["vnodes"] == 0 for group in now["groups"])
    return not (now["moves"] or now["planned"] or plan["replicas"] or is_waiting)


class Load(threading.Thread):
    """Clients that overwrite keys at a fixed rate, in windows of a few seconds, until they are stopped."""

    def __init__(self, cluster: Cluster, rate: int) -> None:
        super().__init__()
        self.cluster = cluster
        self.rate = rate
        self.windows: list[dict[str, Any]] = []
        self.over = threading.Event()

    def run(self) -> None:
        while not self.windows or not self.over.is_set():
            self.windows.append(puts(self.cluster, "--rate", self.rate, "--duration", "4s", "--warmup", "0s", "--skip-preload"))

    def stop(self) -> None:
        self.over.set()
        self.join()

    def kept(self) -> float:
        """Returns the achieved fraction of the requested rate."""
        return float(statistics.mean(window["requests_per_s"] for window in self.windows)) / self.rate


def freeze(buckets: collections.Counter[float]) -> str:
    """Returns the histogram bound of the p99 freeze duration."""
    return f"≤ {1000 * quantile_bound(buckets, 0.99):.0f} ms" if buckets else "-"


def measure(cluster: Cluster, what: str, rate: int, operation: Callable[[], object]) -> None:
    """Runs an operation under load, and prints a table row."""
    moved, freezes = cluster.metric(MOVED_BYTES), cluster.buckets(FREEZE_SECONDS)
    clients = Load(cluster, rate)
    clients.start()
    begun = time.monotonic()
    try:
        operation()
        while not is_even(cluster):
            time.sleep(0.5)
    finally:
        took = time.monotonic() - begun
        clients.stop()
    moved = (cluster.metric(MOVED_BYTES) - moved) / MEBIBYTE
    errors = sum(window["errors"] for window in clients.windows)
    slowest = statistics.median(window["latency_us"]["p99"] for window in clients.windows) / 1000
    longest = max(window["latency_us"]["max"] for window in clients.windows) / 1000
    print(f"| {what} | {took:.0f} s | {moved:.0f} MiB | {clients.kept():.2f} × | {errors} | {slowest:.0f} ms "
          f"| {longest:.0f} ms | {freeze(cluster.buckets(FREEZE_SECONDS) - freezes)} |", flush=True)


def peak(cluster: Cluster) -> float:
    """Returns the write throughput without a rate limit."""
    return float(puts(cluster, "--duration", f"{QUIET_S}s", "--skip-preload")["requests_per_s"])


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mib", type=cli.positive, nargs="?", default=256, metavar="MIB", help="the MiB of values [256]")


def run(options: argparse.Namespace) -> int:
    settings = [*dev_settings(), f"cluster.groups={NODES}"]
    with cli.scratch(options) as directory, Cluster("caucus", directory, options.caucus, settings) as cluster:
        values = options.mib * MEBIBYTE // VALUE_BYTES
        puts(cluster, "--duration", "1s", "--keys", str(values), "--value-size", str(VALUE_BYTES), "--key-prefix", "/data")
        puts(cluster, "--duration", "1s")
        rate = round(peak(cluster) / 2)
        print(f"{rate} puts per second from {CLIENTS} clients\n")
        print("| | takes | moves | puts | errors | p99 | longest put | vnode freeze, p99 |\n|---|---|---|---|---|---|---|---|")
        measure(cluster, "nothing", rate, lambda: time.sleep(QUIET_S))
        measure(cluster, "a fourth group", rate, lambda: operate(cluster, "group", "add"))
        measure(cluster, "a fourth node", rate, lambda: add_node(cluster))
        measure(cluster, "a node is drained", rate, lambda: operate(cluster, "node", "drain", "3", "--wait"))
        # A control run, in case the machine itself has become slower.
        measure(cluster, "nothing", rate, lambda: time.sleep(QUIET_S))
        four = peak(cluster)
        measure(cluster, "eight groups more", rate, lambda: operate(cluster, "group", "add", "--count", "8"))
        twelve = peak(cluster)
        measure(cluster, "eight groups are removed", rate, lambda: remove_groups(cluster, range(5, 13)))
        again = peak(cluster)
        print(f"\npeak puts per second: {four:.0f} in 4 groups, {twelve:.0f} in 12, {again:.0f} in 4 again")
    return 0
