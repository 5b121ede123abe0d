"""The parts `grpc` and `http`, which compare two binaries. Each turn has new nodes, because a node reuses freed memory."""

import argparse
import contextlib
import functools
import http.client
import pathlib
import resource
import shutil
import statistics
import time
from collections.abc import Callable

from bench import load, turns
from bench.compare.targets import SCENARIOS
from bench.competitors import DEFAULT_SETTINGS
from bench.figures import Figure
from bench.watches.clients import REQUEST_TIMEOUT_S
from lib.pyharness import machine
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import NODES, Failed

MARGIN_S = 120
SETTLE_S = 2
OPENING_BATCH = 64
# The unit and the bound of each figure.
FIGURES = {"events": ("/s", "≥ 0.95"), "server CPU per event": ("µs", ""), "RSS per watcher": ("B", "≤ 1")}


def compared(options: argparse.Namespace, directory: pathlib.Path, row: str,
             measure: Callable[[Cluster], Measurement]) -> list[Figure]:
    def turn(name: str, binary: pathlib.Path) -> Measurement:
        with Cluster(name, directory, binary, [*DEFAULT_SETTINGS, *options.set]) as cluster:
            # A new node's RSS still grows.
            time.sleep(SETTLE_S)
            measured = turns.observed(cluster, lambda: measure(cluster))
        shutil.rmtree(cluster.directory)
        note(f"{row}, {name}: " + ", ".join(f"{what} {measured[what]:,.1f}" for what in FIGURES if what in measured))
        return measured

    rows = {f"{row}, {name}": functools.partial(turn, name, binary)
            for name, binary in (("baseline", options.baseline), ("current", options.caucus))}
    old, new = turns.alternate(rows, options.rounds, options.retries).values()
    return [Figure(f"{row}: {what}", unit, statistics.median(one[what] for one in new), bound, True,
                   statistics.median(one[what] for one in old)) for what, (unit, bound) in FIGURES.items() if what in new[0]]


def grpc_figures(options: argparse.Namespace, directory: pathlib.Path) -> list[Figure]:
    def measure(row: str, cluster: Cluster) -> Measurement:
        workload, _, more = SCENARIOS[row]
        flags = dict(zip(more[::2], map(int, more[1::2]), strict=True))
        measured = load.run(
            options.caucus, cluster.endpoints, workload, "--target", "etcd-grpc", "--clients", options.watches,
            "--keys", 1 if flags["--keys"] == 1 else options.watches, "--writers", flags["--writers"], "--warmup", 1,
            "--duration", options.duration, "--pids", ",".join(map(str, cluster.pids())), timeout_s=options.duration + MARGIN_S)
        if (lost := measured["figures"]["events_lost"]) or measured["first_error"]:
            raise Failed(f"{row}, {cluster.name}: {lost:.0f} lost events; first error: {measured['first_error']}")
        return {"events": measured["operations_per_s"], "server CPU per event": measured["servers"]["cpu_us_per_operation"],
                "RSS per watcher": measured["figures"]["rss_bytes_a_watcher"]}

    return [figure for row in ("watchers", "watchers-of-one-key")
            for figure in compared(options, directory, row, functools.partial(measure, row))]


def http_figures(options: argparse.Namespace, directory: pathlib.Path) -> list[Figure]:
    def measure(cluster: Cluster) -> Measurement:
        before = machine.resident(cluster)
        with contextlib.ExitStack() as stack:
            for start in range(0, options.watches, OPENING_BATCH):
                batch = []
                for number in range(start, min(start + OPENING_BATCH, options.watches)):
                    connection = http.client.HTTPConnection(cluster.endpoints[number % NODES], timeout=REQUEST_TIMEOUT_S)
                    stack.callback(connection.close)
                    connection.request("GET", f"/v1/watch?key=/bench/{number}/key")
                    batch.append(connection)
                for connection in batch:
                    if (response := stack.enter_context(connection.getresponse())).status != http.client.OK:
                        raise Failed(f"{cluster.name} has refused a watch: {response.read().decode()}")
            time.sleep(SETTLE_S)
            return {"RSS per watcher": NODES * (machine.resident(cluster) - before) / options.watches}

    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    return compared(options, directory, "HTTP watchers", measure)
