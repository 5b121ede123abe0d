"""Measures the latency of a single client on Caucus and etcd, with a delay between their three nodes.

The client uses etcd's gRPC API through each node in turn. A figure is the mean over the three nodes.
Caucus runs three times: with default settings, with one group, and with a preferred zone of one node.
A failed request is an error.
"""

import argparse
import contextlib
import functools
import pathlib
import statistics

from bench import binaries, load, publish, turns
from bench.competitors import DEFAULT_SETTINGS, ONE_GROUP_SETTINGS, Etcd
from bench.delay import DelayedLinks
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import Measurement
from lib.pyharness.system import Failed, System

WORKLOADS = ("get", "put", "lock", "txn2")
# Each key has its own directory, so the keys are spread over all groups.
KEYS = 300
MARGIN_S = 120


class ZonedCluster(Cluster):
    """Each node has its own zone, and the oracle and all leaders are in the first one."""

    def __init__(self, name: str, directory: pathlib.Path, binary: pathlib.Path) -> None:
        super().__init__(name, directory, binary, [*DEFAULT_SETTINGS, "balance.leader_zone=zone-1"])

    def settings_of(self, node: int) -> list[str]:
        return [*self.settings, "--set", f"node.zone=zone-{node}"]

    def start(self) -> None:
        super().start()
        self.wait_until(lambda: self.leaders() == {1}, self.directory / "n1.log")

    def leaders(self) -> set[int | None]:
        oracle = int(self.request("/v3/maintenance/status", {}).get("leader", 0))
        return {oracle, *(group["leader"] for group in self.request("/v1/cluster")["groups"])}


def bench(options: argparse.Namespace, endpoint: str, workload: str, *arguments: object) -> Measurement:
    measured = load.run(options.caucus, [endpoint], workload, "--target", "etcd-grpc", "--keys", KEYS, "--directories", KEYS,
                        *arguments, timeout_s=MARGIN_S + options.seconds)
    if measured["errors"]:
        raise Failed(f"{workload} failed on {endpoint}: {measured['first_error']}")
    return measured


def turn(options: argparse.Namespace, system: System, workload: str) -> Measurement:
    arguments = ["--clients", 1, "--duration", f"{options.seconds}s", "--warmup", "200ms", "--skip-preload"]
    runs = (bench(options, endpoint, workload, *arguments) for endpoint in system.endpoints)
    return turns.observed(system, lambda: {"ms": statistics.mean(run["latency_us"]["mean"] for run in runs) / 1000})


def measure(options: argparse.Namespace, folder: pathlib.Path, round_trip_ms: float) -> list[list[str]]:
    """Returns one row per workload. All systems run at once, and receive the load in turns."""
    zoned = ZonedCluster("caucus-zoned", folder, options.caucus)
    systems = [Etcd("etcd", folder, binaries.etcd()), Cluster("caucus", folder, options.caucus, DEFAULT_SETTINGS),
               Cluster("one-group", folder, options.caucus, ONE_GROUP_SETTINGS), zoned]
    with contextlib.ExitStack() as stack:
        links = stack.enter_context(DelayedLinks(round_trip_ms))
        for system in systems:
            system.advertise = links.proxy
            stack.enter_context(system)
            bench(options, system.endpoints[0], "put", "--clients", 64, "--duration", "200ms", "--warmup", "0s")
        rows = []
        for workload in options.workloads:
            loads = {system.name: functools.partial(turn, options, system, workload) for system in systems}
            measured = [only for [only] in turns.alternate(loads, 1, options.retries).values()]
            etcd, *caucus = (one["ms"] for one in measured)
            cells = [cell for ms in caucus for cell in (f"{ms:.1f}", f"{ms / etcd:.2f} ×")]
            title = workload + " (disturbed)" * turns.is_disturbed(*measured)
            rows.append([f"{round_trip_ms:g}", title, f"{etcd:.1f}", *cells])
            machine.note(" ".join(rows[-1]))
        return rows


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--delays", type=float, nargs="+", default=[2, 10], metavar="MS",
                        help="the round-trip times between nodes [2 10]")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=WORKLOADS, help="[all]")
    parser.add_argument("--seconds", type=cli.positive, default=2, help="the duration for each node and workload [2]")
    parser.add_argument("--retries", type=int, default=2, help="the most repetitions of a disturbed figure [2]")
    parser.add_argument("--write", action="store_true", help="update the table in the documentation")


def run(options: argparse.Namespace) -> int:
    if not all(0 <= delay <= 100 for delay in options.delays):
        raise cli.UsageError("--delays must be from 0 to 100")
    build = publish.build(options.caucus)
    if options.write:
        publish.require_same_build(build)
    rows = [["round trip, ms", "workload", "etcd, ms", "Caucus, ms", "ratio", "one group, ms", "ratio",
             "with a preferred zone, ms", "ratio"]]
    for delay in options.delays:
        with cli.scratch(options) as folder:
            hardware = machine.hardware(folder, {name: binaries.version(name) for name in ("caucus", "etcd")})
            machine.note(report.conditions(hardware))
            rows += measure(options, folder, delay)
    print(report.plain(rows))
    if options.write:
        publish.write(hardware | {"build": build}, "latency", report.markdown(rows))
    return 0
