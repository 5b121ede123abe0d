"""Starts the clusters of the selected layouts, and loads them in turns."""

import argparse
import contextlib
import dataclasses
import itertools
import pathlib
import re
import resource
import time

from bench import binaries, load, profiles, publish
from bench.competitors import Etcd
from bench.scale.quotas import Quotas
from bench.scale.results import LARGE, LAYOUTS, METHODS, ROLES, SMALL, Results, Series, Turn
from lib.pyharness import cli, machine, programs
from lib.pyharness.cluster import Cluster, metric_sum
from lib.pyharness.machine import note
from lib.pyharness.system import Failed, System, fetch

CLIENTS_PER_NODE = 64
DIRECTORIES = 4096
KEYS = 10_000
VALUE_BYTES = 256
BENCH_MARGIN_S = 120
# The load generator opens its connections within this time.
CONNECT_S = 0.2
WARMUP_S = 0.3
# After five random requests per directory, the load generator lacks the hints of less than 1 % of the directories.
LEARNING_REQUESTS = 5 * DIRECTORIES
# Under quotas, the queues need this much longer to fill.
THROTTLED_WARMUP_S = 0.5
TARGETS = {"grpc": ("--target", "etcd-grpc"), "http": ("--idempotency-keys",), "hints": ("--idempotency-keys", "--hints")}

ORACLE_REQUESTS = "caucus_oracle_grant_seconds_count"
# In Caucus, this gauge marks the leader of the placement group, which is the oracle.
IS_LEADER = "etcd_server_is_leader"


class RenumberedCluster(Cluster):
    """A cluster whose node IDs begin after `offset`, so that one load generator can follow the hints of several clusters."""

    offset = 0

    def configure(self, node: int) -> None:
        super().configure(node)
        file = self.config_file(node)
        file.write_text(re.sub(r"\bid = (\d+)", lambda found: f"id = {int(found[1]) + self.offset}", file.read_text()))


class Clusters:
    """The running clusters of the selected layouts."""

    def __init__(self, binary: pathlib.Path, directory: pathlib.Path, running: contextlib.ExitStack, has_quotas: bool) -> None:
        self.binary = binary
        self.directory = directory
        self.running = running
        self.quotas = running.enter_context(Quotas()) if has_quotas else None
        self.systems: dict[str, list[System]] = {}
        self.serving: dict[str, list[str]] = {}
        self.learning_s: dict[tuple[str, str], float] = {}

    def start(self, name: str) -> None:
        layout = LAYOUTS[name]
        note(f"starting {layout.title}")
        for copy in range(layout.copies):
            system, serving = self.start_etcd(name) if layout.is_etcd() else self.start_caucus(name, copy)
            self.systems.setdefault(name, []).append(system)
            self.serving.setdefault(name, []).extend(serving)
            load.run(self.binary, serving, *arguments("get", "grpc", len(serving), 0, 0.5), timeout_s=BENCH_MARGIN_S)

    def start_etcd(self, name: str) -> tuple[System, list[str]]:
        etcd = Etcd(name, self.directory, binaries.etcd(), quota_bytes=Etcd.LARGE_QUOTA_BYTES,
                    members=len(LAYOUTS[name].nodes), threads=1)
        return self.running.enter_context(etcd), etcd.endpoints

    def start_caucus(self, name: str, copy: int) -> tuple[System, list[str]]:
        roles = [ROLES[node] for node in LAYOUTS[name].nodes]
        groups = sum("shard" in one for one in roles)
        # `Cluster` overrides the defaults of the last two settings. Its cache sizes would differ between layouts.
        settings = ["node.threads=1", f"cluster.initial_nodes={groups}", f"cluster.groups={groups}",
                    "balance.auto=true", "node.memory_bytes=0"]
        cluster = RenumberedCluster(f"caucus-{name}-{copy + 1}", self.directory, self.binary, settings, roles)
        cluster.offset = copy * len(roles)
        self.running.enter_context(cluster)
        serving = [endpoint for endpoint, one in zip(cluster.endpoints, roles, strict=True) if "router" in one]
        # Unlike /readyz, this probe fails until every data group responds.
        cluster.wait_until(lambda: fetch(f"http://{serving[0]}/health"), cluster.directory / "n1.log")
        return cluster, serving

    def pids(self, name: str) -> list[int]:
        return [pid for system in self.systems[name] for pid in system.pids()]

    def cores_during(self, seconds: float) -> dict[str, list[float]]:
        """Returns the cores that each node of each layout uses."""
        def clocks() -> tuple[float, dict[str, list[float]]]:
            return time.monotonic(), {name: list(map(machine.cpu_seconds, self.pids(name))) for name in self.systems}

        begin, before = clocks()
        time.sleep(seconds)
        end, after = clocks()
        return {name: [(last - first) / (end - begin) for first, last in zip(before[name], after[name], strict=True)]
                for name in after}

    def oracles(self, name: str) -> tuple[list[int], float]:
        """Returns the indexes of the oracles' nodes or of etcd's leader, and the number of oracle requests so far."""
        pages = [fetch(f"http://{endpoint}/metrics") for system in self.systems[name] for endpoint in system.endpoints]
        if not all(pages):
            raise Failed(f"{LAYOUTS[name].title}: node {pages.index('') + 1} did not return its metrics")
        leaders = [node for node, page in enumerate(pages) if metric_sum(page, IS_LEADER)]
        return leaders, sum(metric_sum(page, ORACLE_REQUESTS) for page in pages)

    def warmup_s(self, name: str, series: Series) -> float:
        """With hints, the warm-up lasts until the load generator knows the nodes, at the rate of a short load without hints."""
        if series.client != "hints":
            return WARMUP_S
        if (name, series.workload) not in self.learning_s:
            words = arguments(series.workload, "http", len(self.serving[name]), WARMUP_S, 0.7)
            measured = load.run(self.binary, self.serving[name], *words, "--skip-preload", timeout_s=BENCH_MARGIN_S)
            self.learning_s[name, series.workload] = LEARNING_REQUESTS / measured["operations_per_s"]
        return max(WARMUP_S, self.learning_s[name, series.workload])

    def turn(self, name: str, series: Series, seconds: int) -> Turn:
        quotas = self.quotas if series.method == "quota" else None
        warmup_s, throttled_s = self.warmup_s(name, series), THROTTLED_WARMUP_S if quotas else 0
        words = arguments(series.workload, series.client, len(self.serving[name]), warmup_s + throttled_s, seconds)
        # A scrape costs CPU time, so both scrapes are outside the load.
        _, requests_before = self.oracles(name)
        with load.started(self.binary, self.serving[name], *words, "--skip-preload") as process:
            time.sleep(warmup_s)
            with quotas.limiting(self.pids(name)) if quotas else contextlib.nullcontext():
                # The CPU time is sampled inside the measured window, which begins and ends up to `CONNECT_S` late.
                time.sleep(throttled_s + CONNECT_S)
                used = self.cores_during(seconds - CONNECT_S)
                measured = load.result(process, BENCH_MARGIN_S)
        leaders, requests = self.oracles(name)
        cores = used.pop(name)
        # Only `first_error` shows a failure outside the window.
        errors = measured["errors"] or int(measured["first_error"] is not None)
        turn = Turn(name, series, measured["operations_per_s"], errors, cores, leaders,
                    (requests - requests_before) / (warmup_s + throttled_s + seconds), sum(map(sum, used.values())))
        note(f"  {LAYOUTS[name].title}: {turn.capacity():,.0f}, at {turn.cpu_us():.0f} µs of CPU per operation")
        if errors:
            note(f"  {errors} errors, the first: {measured['first_error']}")
        return turn

    def profile(self, name: str, series: Series, seconds: int) -> Turn:
        file = self.directory / "perf.data"
        with profiles.recording(self.systems[name][0], file):
            turn = self.turn(name, series, seconds)
        return dataclasses.replace(turn, shares=profiles.shares(file))


def arguments(workload: str, client: str, nodes: int, warmup_s: float, seconds: float) -> list[object]:
    return [workload, *TARGETS[client], "--directories", DIRECTORIES, "--keys", KEYS, "--clients", CLIENTS_PER_NODE * nodes,
            "--value-size", VALUE_BYTES, "--warmup", f"{warmup_s * 1000:.0f}ms", "--duration", f"{seconds * 1000:.0f}ms"]


def measure(options: argparse.Namespace) -> Results:
    """Saves the report after each round, so that a failure loses only the current round."""
    if options.profile:
        programs.need("perf", "required for --profile; the Debian package is linux-perf")
    # With hints, each client can have a connection to each node.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    rounds = {"cpu": options.rounds, "quota": options.quota_rounds}
    with cli.scratch(options) as folder, contextlib.ExitStack() as running:
        used = dict.fromkeys("etcd" if LAYOUTS[name].is_etcd() else "caucus" for name in options.layouts)
        hardware = machine.hardware(folder, {name: binaries.version(name) for name in used})
        hardware["build"] = publish.build(options.caucus)
        results = Results({**hardware, "rounds": rounds, "seconds": options.seconds}, [], [])
        clusters = Clusters(options.caucus, folder, running, "quota" in options.methods)
        for name in options.layouts:
            clusters.start(name)
        # The quotas come last, because their cgroups change how the kernel divides the cores.
        methods = [method for method in METHODS if method in options.methods]
        for series in itertools.starmap(Series, itertools.product(methods, options.workloads, options.clients)):
            names = [name for name in options.layouts if series.client == "grpc" or not LAYOUTS[name].is_etcd()]
            for number in range(1, rounds[series.method] + 1):
                note(f"{series.title()}, method {series.method}: round {number} of {rounds[series.method]}")
                results.turns += [clusters.turn(name, series, options.seconds) for name in names]
                results.save(options.report)
        if options.profile:
            note("profiling")
            results.profiled = [clusters.profile(name, Series("cpu", workload, options.clients[0]), options.seconds)
                                for workload in options.workloads for name in (SMALL, LARGE) if name in options.layouts]
            results.save(options.report)
        note("stopping the clusters")
    return results
