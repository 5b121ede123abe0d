"""Starts the clusters of the selected layouts, and loads them in turns."""

import argparse
import contextlib
import dataclasses
import pathlib
import time

from bench import binaries, load, profiles
from bench.competitors import Etcd
from bench.scale.results import LARGE, LAYOUTS, ROLES, SMALL, WORKLOADS, Results, Turn
from harness import cli, machine, programs
from harness.cluster import Cluster, metric_sum
from harness.machine import Measurement, note
from harness.system import Failed, System, fetch

CLIENTS_PER_NODE = 64
DIRECTORIES = 4096
KEYS = 10_000
VALUE_BYTES = 256
PRELOAD_S = 1
BENCH_MARGIN_S = 120

ORACLE_REQUESTS = "caucus_oracle_grant_seconds_count"
# In Caucus, this gauge marks the leader of the placement group, which is the oracle.
IS_LEADER = "etcd_server_is_leader"


class Clusters:
    """The running clusters of the selected layouts."""

    def __init__(self, binary: pathlib.Path, directory: pathlib.Path, running: contextlib.ExitStack) -> None:
        self.binary = binary
        self.directory = directory
        self.running = running
        self.systems: dict[str, System] = {}
        self.serving: dict[str, list[str]] = {}

    def start(self, name: str) -> None:
        layout = LAYOUTS[name]
        note(f"starting {layout.title}")
        if layout.is_etcd():
            etcd = Etcd(name, self.directory, binaries.etcd(), quota_bytes=Etcd.LARGE_QUOTA_BYTES,
                        members=len(layout.nodes), threads=1)
            self.systems[name] = self.running.enter_context(etcd)
            self.serving[name] = etcd.endpoints
        else:
            roles = [ROLES[node] for node in layout.nodes]
            groups = sum("shard" in one for one in roles)
            # `Cluster` overrides the defaults of the last two settings. Its cache sizes would differ between layouts.
            settings = ["node.threads=1", f"cluster.initial_nodes={groups}", f"cluster.groups={groups}",
                        "balance.auto=true", "node.memory_bytes=0"]
            cluster = Cluster(f"caucus-{name}", self.directory, self.binary, settings, roles)
            self.systems[name] = self.running.enter_context(cluster)
            self.serving[name] = [endpoint for endpoint, one in zip(cluster.endpoints, roles, strict=True) if "router" in one]
            # Unlike /readyz, this probe fails until every data group responds.
            cluster.wait_until(lambda: fetch(f"http://{self.serving[name][0]}/health"), cluster.directory / "n1.log")
        self.apply_load(name, "put", PRELOAD_S)

    def apply_load(self, name: str, workload: str, seconds: int, *more: str) -> Measurement:
        endpoints = self.serving[name]
        return load.run(self.binary, endpoints, workload, "--target", "etcd-grpc", "--directories", DIRECTORIES, "--keys", KEYS,
                        "--clients", CLIENTS_PER_NODE * len(endpoints), "--value-size", VALUE_BYTES, "--warmup", 0,
                        "--duration", seconds, *more, timeout_s=seconds + BENCH_MARGIN_S)

    def cpu_seconds(self) -> dict[str, list[float]]:
        return {name: list(map(machine.cpu_seconds, system.pids())) for name, system in self.systems.items()}

    def oracle(self, name: str) -> tuple[int | None, float]:
        """Returns the index of the oracle's node or of etcd's leader, and the number of oracle requests so far."""
        pages = [fetch(f"http://{endpoint}/metrics") for endpoint in self.systems[name].endpoints]
        if not all(pages):
            raise Failed(f"{LAYOUTS[name].title}: node {pages.index('') + 1} did not return its metrics")
        leader = next((node for node, page in enumerate(pages) if metric_sum(page, IS_LEADER)), None)
        return leader, sum(metric_sum(page, ORACLE_REQUESTS) for page in pages)

    def turn(self, name: str, workload: str, seconds: int) -> Turn:
        # A scrape costs CPU time, so both scrapes are outside the measured period.
        _, requests_before = self.oracle(name)
        begin, before = time.monotonic(), self.cpu_seconds()
        measured = self.apply_load(name, workload, seconds, "--skip-preload")
        elapsed, after = time.monotonic() - begin, self.cpu_seconds()
        leader, requests = self.oracle(name)
        used = {one: [end - start for start, end in zip(before[one], after[one], strict=True)] for one in after}
        cpu_s = used.pop(name)
        # The load generator omits each client's last request, which completes after the window. The CPU time includes it.
        operations = measured["operations"] + measured["clients"]
        # Only `first_error` shows a failure of such a request.
        errors = measured["errors"] or int(measured["first_error"] is not None)
        turn = Turn(name, workload, operations, errors, cpu_s, leader, requests - requests_before,
                    sum(map(sum, used.values())) / elapsed)
        note(f"{workload}, {LAYOUTS[name].title}: {turn.capacity():,.0f} per CPU second, {turn.cpu_us():.0f} µs in total")
        if errors:
            note(f"  {errors} errors, the first: {measured['first_error']}")
        return turn

    def profile(self, name: str, workload: str, seconds: int) -> Turn:
        file = self.directory / "perf.data"
        with profiles.recording(self.systems[name], file):
            turn = self.turn(name, workload, seconds)
        return dataclasses.replace(turn, shares=profiles.shares(file))


def measure(options: argparse.Namespace) -> Results:
    if options.profile:
        programs.need("perf", "required for --profile; the Debian package is linux-perf")
    with cli.scratch(options) as folder, contextlib.ExitStack() as running:
        used = dict.fromkeys("etcd" if LAYOUTS[name].is_etcd() else "caucus" for name in options.layouts)
        hardware = machine.hardware(folder, {name: binaries.version(name) for name in used})
        results = Results({**hardware, "rounds": options.rounds, "seconds": options.seconds}, [], [])
        clusters = Clusters(options.caucus, folder, running)
        for name in options.layouts:
            clusters.start(name)
        for workload in WORKLOADS:
            for number in range(1, options.rounds + 1):
                note(f"{workload}: round {number} of {options.rounds}")
                results.turns += [clusters.turn(name, workload, options.seconds) for name in options.layouts]
        if options.profile:
            note("profiling")
            results.profiled = [clusters.profile(name, workload, options.seconds)
                                for workload in WORKLOADS for name in (SMALL, LARGE) if name in options.layouts]
        note("stopping the clusters")
    return results
