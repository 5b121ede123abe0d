"""Measures the effect of rebalancing on clients. The cluster has three nodes, and stores MIB MiB of values.

The part addition adds a group to three, while an open loop updates small keys at half their peak rate. It compares the p99,
from a second before the moves until a second after them, with that of a control run just before. A second control run shows the
lasting cost of the fourth group. With --baseline, the two binaries take turns at the baseline's rate, each on a new cluster.
The exit code is 1 if the median round more than doubles the p99, a write fails, or the moves are slower than the baseline's.

The part growth adds eight groups to four, while an open loop updates small keys at half the peak rate of a second cluster that
was created with twelve groups. The p99 covers all writes from a second before the command until a second after the last move.
The exit code is 1 if that p99 exceeds 250 ms, if a write fails, or if the moves do not end within --limit.

The part operations adds and removes groups and a node, while 64 clients overwrite keys at half the peak rate of three groups.
For each operation, it reports the duration, the data that moved, the clients' results and how long vnodes were frozen.
"""

import argparse
import collections
import dataclasses
import json
import pathlib
import shutil
import statistics
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

from bench import load
from bench.figures import Figure, figure_table
from bench.pods import Store, latency_ms
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster, dev_settings, quantile_bound
from lib.pyharness.machine import MEBIBYTE, Measurement, note
from lib.pyharness.system import NODES, Failed

CLIENTS = 64
VALUE_BYTES = 16 << 10
QUIET_S = 8
LIMIT_S = 600
MOVED_BYTES = "caucus_shard_moved_bytes_total"
FREEZE_SECONDS = "caucus_shard_move_still_seconds"
GROUPS_BEFORE = 4
GROUPS_AFTER = 12
P99_BOUND_MS = "≤ 250"
# The small keys of the parts addition and growth, in directories of 100.
SMALL_PREFIX = "/small"
SMALL_KEYS = 20_000
SMALL_VALUE_BYTES = 256
PEAK_S = 4
CONTROL_S = 2
ADJACENT_CONTROL_S = 5
MOVES_POLL_S = 0.1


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


def has_moves(cluster: Cluster) -> bool:
    """Whether moves remain, or a group is waiting for its first share. The node answers from its map, which costs little."""
    now = cluster.request("/v1/rebalance")
    return bool(now["moves"] or now["planned"] or any(group["vnodes"] == 0 for group in now["groups"]))


def is_even(cluster: Cluster) -> bool:
    """Whether all vnodes and replicas are in place."""
    return not (has_moves(cluster) or cluster.request("/v1/rebalance/plan")["replicas"])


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


def new_cluster(options: argparse.Namespace, directory: pathlib.Path, name: str, groups: int,
                binary: pathlib.Path | None = None) -> Cluster:
    return Cluster(name, directory, binary or options.caucus, [*dev_settings(), f"cluster.groups={groups}", *options.set])


def store_values(cluster: Cluster, mib: int) -> None:
    puts(cluster, "--duration", "100ms", "--warmup", 0, "--keys", mib * MEBIBYTE // VALUE_BYTES, "--value-size", VALUE_BYTES,
         "--key-prefix", "/data")


def store_small_keys(cluster: Cluster) -> Store:
    """The routing rule spreads the keys over all groups."""
    cluster.command("route", "set", f"{SMALL_PREFIX}/", "directory")
    store = Store(cluster.binary, cluster, SMALL_KEYS, SMALL_PREFIX, SMALL_VALUE_BYTES)
    store.run("fill", batch_size=100, clients=6)
    return store


def add_groups(cluster: Cluster, count: int, limit_s: int) -> float | None:
    """Returns the seconds until the last move has ended, or None if that takes longer than the limit."""
    begin = time.monotonic()
    operate(cluster, "group", "add", "--count", count)
    # The node's map may lack the new groups at first.
    time.sleep(1)
    while time.monotonic() < begin + limit_s:
        time.sleep(MOVES_POLL_S)
        if not has_moves(cluster):
            return time.monotonic() - begin
    return None


def addition_turn(options: argparse.Namespace, directory: pathlib.Path, binary: pathlib.Path, rate: int) -> dict[str, float]:
    """Adds a group to a new cluster. The binary under test generates the load in every turn."""
    with new_cluster(options, directory, "addition", NODES, binary) as cluster:
        store_values(cluster, options.mib)
        store = dataclasses.replace(store_small_keys(cluster), binary=options.caucus)
        machine.settle(cluster, 3)
        before = store.run("update", rate=rate, warmup=1, duration=ADJACENT_CONTROL_S)
        with store.background("update", rate=rate) as writes:
            seconds = add_groups(cluster, 1, options.limit)
        if seconds is None:
            raise Failed(f"the moves of {binary} did not end within {options.limit} s")
        after = store.run("update", rate=rate, duration=ADJACENT_CONTROL_S)
        megabytes = cluster.metric(MOVED_BYTES) / 1e6
        freeze_s = cluster.metric(f"{FREEZE_SECONDS}_sum") / max(1, cluster.metric(f"{FREEZE_SECONDS}_count"))
    shutil.rmtree(cluster.directory)
    turn = {"before": latency_ms(before, "p99"), "during": latency_ms(writes, "p99"), "after": latency_ms(after, "p99"),
            "slowest": latency_ms(writes, "max"), "freeze": 1000 * freeze_s, "errors": writes["errors"],
            "seconds": seconds, "mb_per_s": megabytes / seconds}
    note(f"{binary}: {', '.join(f'{name} {value:.1f}' for name, value in turn.items())}")
    return turn | {"rise": turn["during"] / turn["before"]}


def half_load(options: argparse.Namespace, directory: pathlib.Path) -> int:
    """A separate cluster receives the peak load, because moves would also copy its history."""
    with new_cluster(options, directory, "peak", NODES, options.baseline) as cluster:
        measured = store_small_keys(cluster).run("update", clients=CLIENTS, warmup=1, duration=PEAK_S)
    return max(1, int(measured["requests"] / measured["duration_s"] / 2))


def addition(options: argparse.Namespace, directory: pathlib.Path) -> int:
    rate = options.rate or half_load(options, directory)
    own: list[dict[str, float]] = []
    baseline: list[dict[str, float]] = []
    order = [(options.caucus, own), *([(options.baseline, baseline)] if options.baseline else [])]
    for _ in range(options.rounds):
        for binary, turns in order:
            turns.append(addition_turn(options, directory, binary, rate))
        order.reverse()

    def figure(what: str, unit: str, name: str, bound: str = "", is_ratio: bool = False) -> Figure:
        value, other = (statistics.median(turn[name] for turn in turns) if turns else None for turns in (own, baseline))
        return Figure(what, unit, value, bound, is_ratio, other)

    figures = [
        Figure("writes", "/s", rate),
        figure("p99 before the moves", "ms", "before"),
        figure("p99 during the moves", "ms", "during"),
        figure("p99 after the moves", "ms", "after"),
        figure("p99 during the moves, relative to before", "×", "rise", "≤ 2"),
        figure("slowest write", "ms", "slowest"),
        figure("mean freeze", "ms", "freeze"),
        figure("duration of the moves", "s", "seconds", is_ratio=True),
        figure("throughput of the moves", "MB/s", "mb_per_s", "≥ 1" if baseline else "", is_ratio=True),
        Figure("failed writes", "", sum(turn["errors"] for turn in own), "≤ 0")]
    print(report.plain(figure_table(figures)), end="\n\n", flush=True)
    return int(any(one.is_unmet() for one in figures))


def growth(options: argparse.Namespace, directory: pathlib.Path) -> int:
    with new_cluster(options, directory, "new-layout", GROUPS_AFTER) as cluster:
        measured = store_small_keys(cluster).run("update", clients=CLIENTS, warmup=1, duration=PEAK_S)
    rate = max(1, round(measured["requests"] / measured["duration_s"] / 2))
    note(f"{GROUPS_AFTER} groups carry {2 * rate:,} writes per second from {CLIENTS} clients")
    with new_cluster(options, directory, "growth", GROUPS_BEFORE) as cluster:
        store_values(cluster, options.mib)
        store = store_small_keys(cluster)
        machine.settle(cluster, 5)
        control = store.run("update", rate=rate, warmup=1, duration=CONTROL_S)
        with store.background("update", rate=rate) as writes:
            seconds = add_groups(cluster, GROUPS_AFTER - GROUPS_BEFORE, options.limit)
        moved = cluster.metric(MOVED_BYTES) / MEBIBYTE
    figures = [
        Figure("writes", "/s", rate),
        Figure("p99 of writes", "ms", latency_ms(writes, "p99"), P99_BOUND_MS, baseline=latency_ms(control, "p99")),
        Figure("median of writes", "ms", latency_ms(writes, "p50"), baseline=latency_ms(control, "p50")),
        Figure("slowest write", "ms", latency_ms(writes, "max"), baseline=latency_ms(control, "max")),
        Figure("failed writes", "", writes["errors"], "≤ 0"),
        Figure("duration of the moves", "s", seconds, f"≤ {options.limit}"),
        Figure("moved between groups", "MiB", moved)]
    table = figure_table(figures, f"from {GROUPS_BEFORE} to {GROUPS_AFTER} groups", "before")
    print(report.plain([[*row[:3], *row[4:]] for row in table]), end="\n\n", flush=True)
    return int(any(figure.is_unmet() for figure in figures))


def operations(options: argparse.Namespace, directory: pathlib.Path) -> int:
    with new_cluster(options, directory, "operations", NODES) as cluster:
        store_values(cluster, options.mib)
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


PARTS = {"addition": addition, "growth": growth, "operations": operations}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mib", type=cli.positive, nargs="?", default=64, metavar="MIB", help="the MiB of values [64]")
    cli.add_selection(parser, "--parts", PARTS, ["growth"])
    parser.add_argument("--limit", type=cli.positive, default=90, help="seconds that addition and growth wait for moves [90]")
    parser.add_argument("--baseline", type=cli.executable, metavar="OLD", help="a second binary for the part addition")
    parser.add_argument("--rounds", type=cli.positive, default=2, help="the rounds of the part addition [2]")
    parser.add_argument("--rate", type=cli.positive, help="the writes per second of the part addition [half the peak]")
    cli.add_settings(parser, "all nodes")


def run(options: argparse.Namespace) -> int:
    if (options.baseline or options.rate) and "addition" not in options.parts:
        raise cli.UsageError("--baseline and --rate apply only to the part addition")
    with cli.scratch(options) as directory:
        return max(PARTS[part](options, directory) for part in options.parts)
