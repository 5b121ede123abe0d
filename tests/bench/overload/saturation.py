"""The part `saturation`, which compares the closed-loop throughput of two binaries."""

import argparse
import functools
import itertools
import pathlib
import statistics
from collections.abc import Iterator

from bench import load, turns
from bench.competitors import DEFAULT_SETTINGS
from bench.figures import Figure
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import Measurement, note

WORKLOADS = ("put", "get")
TARGETS = {"grpc": "etcd-grpc", "http": "caucus"}
VALUE_SIZES = {"256": "256 B", "10000": "10 KB"}
MARGIN_S = 120


def compared(options: argparse.Namespace, clusters: list[Cluster], workload: str, protocol: str, size: str) -> list[Figure]:
    row = f"saturated {workload}, {VALUE_SIZES[size]}, {protocol}"

    def run(cluster: Cluster, *arguments: object) -> Measurement:
        return load.run(options.caucus, cluster.endpoints, workload, "--target", TARGETS[protocol], "--warmup", "500ms",
                        "--value-size", size, "--pids", ",".join(map(str, cluster.pids())), *arguments,
                        timeout_s=options.turn + MARGIN_S, check=False)

    def turn(cluster: Cluster) -> Measurement:
        measured = turns.observed(cluster, lambda: run(cluster, "--skip-preload", "--duration", options.turn))
        note(f"{row}, {cluster.name}: {measured['operations_per_s']:,.0f}/s {measured['first_error'] or ''}")
        turns.drain(cluster)
        return {**measured, **measured["servers"]}

    def median(what: str, unit: str, name: str, bound: str = "") -> Figure:
        ours, theirs = (statistics.median(one[name] for one in rounds) for rounds in (new, old))
        return Figure(f"{row}: {what}", unit, ours, bound, True, theirs)

    for cluster in clusters:
        run(cluster, "--duration", "100ms")
    rows = {f"{row}, {cluster.name}": functools.partial(turn, cluster) for cluster in clusters}
    old, new = turns.alternate(rows, options.rounds, options.retries).values()
    errors, old_errors = (sum(one["errors"] for one in rounds) for rounds in (new, old))
    return [median("throughput", "/s", "operations_per_s", "≥ 0.95"),
            median("servers' CPU time per request", "µs", "cpu_us_per_operation"),
            Figure(f"{row}: errors", "", errors, "≤ 0", baseline=old_errors)]


def figures(options: argparse.Namespace, directory: pathlib.Path) -> Iterator[list[Figure]]:
    if "caucus" not in options.systems:
        return
    for workload, protocol, size in itertools.product(options.workloads, options.protocols, options.value_sizes):
        if workload in WORKLOADS:
            own = directory / f"{workload}-{protocol}-{size}"
            with (Cluster("baseline", own, options.baseline, [*DEFAULT_SETTINGS, *options.set]) as old,
                  Cluster("current", own, options.caucus, [*DEFAULT_SETTINGS, *options.set]) as new):
                yield compared(options, [old, new], workload, protocol, size)
