#!/usr/bin/env python3
"""Compares Caucus with etcd and ZooKeeper, on one machine, in one run.

Builds or fetches missing binaries, starts each system as three nodes on loopback with synced logs, applies the same load to
each in turn with `caucus bench`, and prints the measurements and the targets that were reached. The exit code is 0 if all
measured targets were reached, 1 if not, and 2 on an error. All started processes are stopped in every case.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from typing import Any

sys.dont_write_bytecode = True

import capacity  # noqa: E402 - dont_write_bytecode must be set first
import large  # noqa: E402 - dont_write_bytecode must be set first
import machine  # noqa: E402 - dont_write_bytecode must be set first
import profiles  # noqa: E402 - dont_write_bytecode must be set first
import programs  # noqa: E402 - dont_write_bytecode must be set first
import report  # noqa: E402 - dont_write_bytecode must be set first
import targets  # noqa: E402 - dont_write_bytecode must be set first
from cluster import Cluster, setting  # noqa: E402 - dont_write_bytecode must be set first
from machine import note  # noqa: E402 - dont_write_bytecode must be set first
from systems import Caucus, Etcd, Failed, System, Zookeeper  # noqa: E402 - dont_write_bytecode must be set first

DEFAULT_PARTS = ["protocols", "10kb", "scenarios", "memory", "groups", "profiles"]
PARTS = [*DEFAULT_PARTS, "large", "kubernetes", "baseline"]
SYSTEMS = ["etcd", "zookeeper", "caucus"]
# The time that a workload may take beyond its duration: one workload first grants 100,000 leases.
BENCH_MARGIN_S = 300
SETTLE_S = 2
# The time that contending clients need to form a queue.
QUEUE_S = 5
CLIENTS_A_GROUP = 16
# The number of keys with which a node's memory is measured.
MANY_KEYS = 100_000
KUBERNETES_WARMUP_S = 3
# The minimum warm-up of ZooKeeper's JIT compiler. Its writes still become faster after that.
JIT_WARMUP_S = 12
BASELINE_WORKLOADS = ["put", "get", "lock"]
# Throughput varies by about 7 % between runs.
BASELINE_BOUND = "≥ 0.93"


def main() -> int:
    options = parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(2))
    try:
        options.data_dir.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="compare-", dir=options.data_dir.resolve()) as directory:
            comparison = Comparison(options, pathlib.Path(directory))
            try:
                comparison.run()
            finally:
                # Save partial results after a failure too.
                comparison.save()
        return finish(options, comparison)
    except (Failed, OSError, subprocess.SubprocessError) as error:
        print(f"compare: {error}", file=sys.stderr)
        return 2


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--only", action="append", choices=SYSTEMS, help="measure only this system (may be repeated)")
    parser.add_argument("--parts", default=",".join(DEFAULT_PARTS),
                        help="comma-separated parts; large, kubernetes and baseline run only on request [%(default)s]")
    parser.add_argument("--workloads", help="comma-separated workloads of the part protocols [all]")
    parser.add_argument("--untuned", action="store_true", help="skip the tuned systems and the distribution's etcd")
    parser.add_argument("--check", action="store_true",
                        help="smoke test: run each workload briefly and do not check the targets; "
                        "skip systems that are unavailable on this machine")
    parser.add_argument("--duration", type=float, default=4, help="seconds measured [4]")
    parser.add_argument("--warmup", type=float, default=1, help="seconds of warm-up [1]")
    parser.add_argument("--idle", type=float, default=20, help="seconds to observe idle nodes [20]")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per system; the median is reported [3]")
    parser.add_argument("--clients", type=int, default=256)
    parser.add_argument("--list-clients", type=int, default=16, help="concurrent clients that list all keys")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--value-size", type=int, default=256)
    parser.add_argument("--grpc-connections", type=int, default=12, help="connections shared by the gRPC clients")
    parser.add_argument("--kubernetes-nodes", type=int, default=500, help="cluster size of the first trial [500]")
    parser.add_argument("--kubernetes-precision", type=float, default=1.2, help="factor at which the search ends [1.2]")
    parser.add_argument("--kubernetes-nodes-max", type=int, default=capacity.NODES_MAX, help="largest size to try")
    parser.add_argument("--kubernetes-duration", type=float, default=20, help="seconds measured in each trial [20]")
    parser.add_argument("--pods", type=int, default=large.PODS, help="number of pods in the part large [%(default)s]")
    parser.add_argument("--phases", default=",".join(large.PHASES), help="phases after the fill, in part large [%(default)s]")
    parser.add_argument("--set", action="append", default=[], type=setting, metavar="KEY=VALUE",
                        help="a setting of Caucus's nodes in the parts large and kubernetes (may be repeated)")
    parser.add_argument("--baseline", type=pathlib.Path, help="the older Caucus binary of the part baseline")
    parser.add_argument("--caucus", type=pathlib.Path, help="use this binary instead of building one")
    parser.add_argument("--data-dir", type=pathlib.Path, default=programs.ROOT / "target/bench",
                        help="the nodes' data directory, which must be on a disk")
    parser.add_argument("--json", type=pathlib.Path, help="file for the results [DATA_DIR/compare.json]")
    parser.add_argument("--known", type=pathlib.Path, help="results of an earlier run, for the parts not measured now")
    parser.add_argument("--write", action="store_true", help="update the tables of these parts in the documentation")
    options = parser.parse_args()
    options.parts = options.parts.split(",")
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"--parts knows {', '.join(PARTS)}, and not {', '.join(sorted(unknown))}")
    if not all(1 <= nodes <= capacity.NODES_MAX for nodes in (options.kubernetes_nodes, options.kubernetes_nodes_max)):
        parser.error(f"--kubernetes-nodes and --kubernetes-nodes-max must be between 1 and {capacity.NODES_MAX}")
    if min(options.kubernetes_duration, options.kubernetes_precision, options.pods) < 1:
        parser.error("--kubernetes-duration, --kubernetes-precision and --pods must be at least 1")
    options.phases = options.phases.split(",")
    if unknown := set(options.phases) - set(large.PHASES):
        parser.error(f"unknown phases: {', '.join(sorted(unknown))}")
    if "restore" in options.phases and "backup" not in options.phases:
        parser.error("the phase restore requires the phase backup")
    if ("baseline" in options.parts) != bool(options.baseline):
        parser.error("the part baseline and the option --baseline require each other")
    if options.write and (options.only or options.check or options.workloads):
        parser.error("--write requires all systems and all workloads")
    options.only = options.only or SYSTEMS
    if options.check:
        options.parts, options.rounds, options.duration, options.warmup = ["protocols"], 1, 0.5, 0
        options.clients, options.list_clients, options.keys = 8, 2, 500
    options.json = options.json or options.data_dir / "compare.json"
    return options


@dataclasses.dataclass
class Contender:
    """A system with one protocol, and the workloads to measure on it."""

    system: System
    label: str
    target: str
    workloads: Sequence[str]
    # The endpoints of the protocol, if they differ from the system's default ones.
    endpoints: Sequence[str] = ()


class Comparison:
    """One run: the measurements in the order in which they were made."""

    def __init__(self, options: argparse.Namespace, directory: pathlib.Path) -> None:
        self.options = options
        self.directory = directory
        self.binary = (options.caucus or programs.caucus()).resolve()
        self.programs: dict[str, pathlib.Path] = {"caucus": self.binary}
        self.results: targets.Results = json.loads(options.known.read_text())["results"] if options.known else {}
        wanted = {} if options.parts == ["baseline"] else {"etcd": programs.etcd}
        if "protocols" in options.parts:
            wanted["zookeeper"] = programs.zookeeper
            if not (options.untuned or options.check):
                wanted["debian-etcd"] = programs.debian_etcd
        for name, program in wanted.items():
            if name.removeprefix("debian-") in options.only:
                self.find(name, program)
        self.description = machine.describe(options, directory, {name: programs.version(name) for name in self.programs})

    def find(self, name: str, program: Any) -> None:
        """Locates a program. A smoke test skips an unavailable one; a full comparison fails."""
        try:
            self.programs[name] = program()
        except programs.Missing as missing:
            if not self.options.check:
                raise
            note(f"SKIPPED: {missing}")

    def run(self) -> None:
        for part in self.options.parts:
            getattr(self, "values_10kb" if part == "10kb" else part)()

    def protocols(self) -> None:
        """Runs all systems at once and loads them in turn, so that changes on the machine affect them equally."""
        with contextlib.ExitStack() as running:
            contenders = list(self.contenders(running))
            time.sleep(SETTLE_S)
            known = dict.fromkeys(workload for contender in contenders for workload in contender.workloads)
            chosen = self.options.workloads.split(",") if self.options.workloads else known
            loaded: set[System] = set()
            for workload in chosen:
                takers = [contender for contender in contenders if workload in contender.workloads]
                rounds: dict[str, list[targets.Measurement]] = {contender.label: [] for contender in takers}
                for turn in range(self.options.rounds):
                    for taker in takers:
                        more = ["--skip-preload"] if taker.system in loaded else []
                        is_cold = turn == 0 and taker.target == "zookeeper" and self.options.warmup > 0
                        rounds[taker.label].append(self.one(taker, workload, more, warmup_min=JIT_WARMUP_S if is_cold else 0))
                        # These workloads do not preload the keys that other workloads read.
                        loaded |= {taker.system} if workload not in ("lock", "publish") else set()
                for label, measured in rounds.items():
                    self.keep(f"{label}/{workload}", measured)
            if self.options.check:
                self.check_kubernetes(contenders)

    def check_kubernetes(self, contenders: Sequence[Contender]) -> None:
        """Runs one second of the Kubernetes workload on the systems that are already up."""
        for contender in contenders:
            if contender.target == "etcd-grpc":
                measured = capacity.trial(self.binary, contender.system, 5, 1, 0, ["--key-prefix", "/registry", "--force"])
                if not capacity.is_complete(measured):
                    raise Failed(f"{contender.label}/kubernetes: {capacity.outcome(measured)}")
                note(f"{contender.label}/kubernetes: all objectives measured")

    def large(self) -> None:
        """Measures a store with the pods of Kubernetes' largest cluster."""
        large.Large(self.options, self.directory / "large", self.binary, self.record).run(self.programs.get("etcd"))

    def baseline(self) -> None:
        """Compares this binary with an older one on small requests, in alternating runs of the same load generator."""
        with contextlib.ExitStack() as running:
            takers = []
            for label, binary in (("baseline", self.options.baseline.resolve()), ("current", self.binary)):
                system = running.enter_context(self.started(Caucus(binary, None, self.directory / label)))
                takers.append(Contender(system, label, "etcd-grpc", BASELINE_WORKLOADS))
            time.sleep(SETTLE_S)
            self.take_turns(takers, [])

    def values_10kb(self) -> None:
        """Measures values of 10 KB on fresh nodes, in alternating runs."""
        with contextlib.ExitStack() as running:
            pair = self.pair("10kb", etcd_quota=Etcd.LARGE_QUOTA_BYTES)
            takers = [Contender(running.enter_context(self.started(system)), label, "etcd-grpc", targets.LARGE_WORKLOADS)
                      for system, label in pair]
            time.sleep(SETTLE_S)
            self.take_turns(takers, ["--value-size", str(targets.LARGE_VALUE_BYTES)], "-10kb")
        shutil.rmtree(self.directory / "10kb", ignore_errors=True)

    def take_turns(self, takers: Sequence[Contender], more: Sequence[str], suffix: str = "") -> None:
        """Runs the contenders' common workloads. Only the first round preloads."""
        skip: list[str] = []
        for workload in takers[0].workloads if takers else []:
            rounds: dict[str, list[targets.Measurement]] = {taker.label: [] for taker in takers}
            for _ in range(self.options.rounds):
                for taker in takers:
                    rounds[taker.label].append(self.one(taker, workload, [*more, *skip]))
                skip = ["--skip-preload"]
            for label, measured in rounds.items():
                self.keep(f"{label}/{workload}{suffix}", measured)

    def kubernetes(self) -> None:
        """Finds each system's largest Kubernetes cluster. The systems take turns, and each trial has new nodes."""
        options = self.options
        searches = {label: capacity.Search(options.kubernetes_nodes, options.kubernetes_nodes_max, options.kubernetes_precision)
                    for _, label in self.pair("kubernetes")}
        while any(search.next_size() for search in searches.values()):
            for paired, label in self.pair("kubernetes", etcd_quota=Etcd.LARGE_QUOTA_BYTES):
                if not (nodes := searches[label].next_size()):
                    continue
                # Servers with their default threads, as for etcd: `caucus dev` would divide the cores among its nodes.
                is_caucus = isinstance(paired, Caucus)
                system = Cluster("caucus", self.directory, self.binary, options.set) if is_caucus else paired
                with self.started(system):
                    measured = capacity.trial(self.binary, system, nodes, options.kubernetes_duration, KUBERNETES_WARMUP_S)
                shutil.rmtree(system.directory)
                note(f"{label}/kubernetes, {nodes:,} nodes: {capacity.outcome(measured)}{capacity.details(measured)}")
                searches[label].record(measured)
                self.record(f"{label}/kubernetes", searches[label].result())

    def contenders(self, running: contextlib.ExitStack) -> Any:
        """Starts the selected systems."""
        found, tuned = self.programs, not (self.options.untuned or self.options.check)
        if "etcd" in found:
            etcd = running.enter_context(self.started(Etcd("etcd", self.directory, found["etcd"])))
            yield Contender(etcd, "etcd-grpc", "etcd-grpc", targets.GRPC_WORKLOADS)
            yield Contender(etcd, "etcd-json", "etcd-json", ["put", "get"])
            if tuned:
                system = running.enter_context(self.started(Etcd("etcd-tuned", self.directory, found["etcd"], tuned=True)))
                yield Contender(system, "etcd-tuned-grpc", "etcd-grpc", ["put", "get"])
        if "debian-etcd" in found:
            system = running.enter_context(self.started(Etcd("debian-etcd", self.directory, found["debian-etcd"])))
            yield Contender(system, "debian-etcd-grpc", "etcd-grpc", ["put", "get"])
        if "zookeeper" in found:
            system = running.enter_context(self.started(Zookeeper("zookeeper", self.directory, found["zookeeper"])))
            yield Contender(system, "zookeeper", "zookeeper", ["put", "get", "lock"])
            if tuned:
                system = Zookeeper("zookeeper-tuned", self.directory, found["zookeeper"], tuned=True)
                running.enter_context(self.started(system))
                yield Contender(system, "zookeeper-tuned", "zookeeper", ["put", "get"])
        if "caucus" in self.options.only:
            caucus = Caucus(self.binary, None, self.directory)
            running.enter_context(self.started(caucus))
            yield Contender(caucus, "caucus-grpc", "etcd-grpc", targets.GRPC_WORKLOADS)
            yield Contender(caucus, "caucus", "caucus", ["put", "get", "batch", "lock", "publish"])
            if tuned:
                system = running.enter_context(self.started(Caucus(self.binary, 1, self.directory, tuned=True)))
                yield Contender(system, "caucus-tuned-grpc", "etcd-grpc", ["put", "get", "txn", "txn2", "lock"])
            # A znode tree lives in one group, which a single thread would limit. ZooKeeper uses one thread per core.
            trees = Caucus(self.binary, None, self.directory, machine.cores())
            running.enter_context(self.started(trees))
            yield Contender(trees, "caucus-zookeeper", "zookeeper", ["put", "get", "lock"], trees.zookeeper())
            # Without a warm-up, a sequential read may miss a key that another session has just preloaded.
            if self.options.warmup > 0:
                trees = Caucus(self.binary, None, self.directory, machine.cores(), sequential_reads=True)
                running.enter_context(self.started(trees))
                yield Contender(trees, "caucus-zookeeper-sequential", "zookeeper", ["get"], trees.zookeeper())

    def scenarios(self) -> None:
        """Measures watchers, waiters and leases on fresh nodes, so that memory use reflects only the scenario."""
        for name, (workload, clients, more) in targets.SCENARIOS.items():
            rounds: dict[str, list[targets.Measurement]] = {}
            for turn in range(self.options.rounds):
                for system, label in self.pair(f"{name}-{turn}"):
                    if workload == "leases" and (turn > 0 or isinstance(system, Etcd)):
                        # Run once, because a median would hide a lost lease. etcd is skipped: it needs many minutes for this
                        # many leases, loses most of them, and no target requires its result.
                        continue
                    with self.started(system):
                        contender = Contender(system, label, "etcd-grpc", [workload])
                        rounds.setdefault(label, []).append(self.one(contender, workload, more, clients))
            for label, measured in rounds.items():
                self.keep(f"{label}/{name}", measured)

    def pair(self, name: str, groups: int | None = None, etcd_quota: int | None = None) -> list[tuple[System, str]]:
        """Returns etcd and Caucus, if selected, without starting them."""
        folder, pair = self.directory / name, list[tuple[System, str]]()
        if "etcd" in self.programs:
            pair.append((Etcd("etcd", folder, self.programs["etcd"], quota_bytes=etcd_quota), "etcd-grpc"))
        if "caucus" in self.options.only:
            pair.append((Caucus(self.binary, groups, folder), "caucus-grpc"))
        return pair

    def memory(self) -> None:
        """Measures the memory of a node after startup, and with many keys."""
        for system, label in self.pair("memory", groups=targets.MEMORY_GROUPS):
            with self.started(system):
                time.sleep(5 * SETTLE_S)
                at_rest = machine.resident(system)
                loader = Contender(system, label, "etcd-grpc", ["get"])
                self.one(loader, "get", ["--keys", str(MANY_KEYS)])
                time.sleep(5 * SETTLE_S)
                full = machine.resident(system)
            self.results[f"{label}/memory"] = {"rss_bytes_at_rest": at_rest, "rss_bytes_full": full}
            note(f"{label}/memory: {at_rest >> 20} MiB per node at rest, {full >> 20} MiB with {MANY_KEYS:,} keys")

    def groups(self) -> None:
        """Measures the cost of an additional group, busy and idle, which must be negligible."""
        if "caucus" not in self.options.only:
            return
        for groups in (targets.FEW_GROUPS, targets.MANY_GROUPS):
            system = Caucus(self.binary, groups, self.directory)
            with self.started(system):
                # Exclude the initial elections, leader balancing and cache warm-up from the idle measurement.
                time.sleep(5 * SETTLE_S)
                self.results[f"{system.name}/idle"] = machine.idle(system, self.options.idle)
                contender = Contender(system, system.name, "caucus", ["put"])
                clients = CLIENTS_A_GROUP * groups
                self.keep(f"{system.name}/put-16-a-group", [self.one(contender, "put", [], clients)])

    def profiles(self) -> None:
        """Profiles the throughput bottlenecks in separate runs, because sampling reduces throughput."""
        if "caucus" not in self.options.only:
            return
        file = self.directory / "perf.data"
        with self.started(Caucus(self.binary, None, self.directory / "profiles")) as system:
            workloads = ["put", "get", "txn", "txn2", "lock", "watchers", "watchers-of-one-key"]
            grpc = Contender(system, "gRPC", "etcd-grpc", workloads)
            self.one(grpc, "put", [])
            for contender in (Contender(system, "HTTP", "caucus", ["put", "get", "lock"]), grpc):
                for name in contender.workloads:
                    workload, clients, more = targets.SCENARIOS.get(name, (name, None, []))
                    with profiles.recording(system, file):
                        measured = self.one(contender, workload, ["--skip-preload", *more], clients)
                    whole = measured["duration_s"] * machine.cores()
                    servers, load = measured["servers"]["cpu_s"] / whole, measured["load_cpu_s"] / whole
                    shares = {part: share * servers for part, share in profiles.shares(file).items()}
                    shares |= {"load generator": load, "idle, or others": max(0, 1 - servers - load)}
                    self.results[f"{name}, {contender.label}"] = {"shares": shares}

    def record(self, label: str, measured: targets.Measurement) -> None:
        """Records a result of a long part, and saves it immediately."""
        self.results[label] = measured
        self.save()

    def save(self) -> None:
        """Writes the results as JSON."""
        found = {"run": self.description, "results": self.results}
        self.options.json.write_text(json.dumps(found, indent=1) + "\n", "utf-8")

    def started(self, system: System) -> System:
        note(f"starting {system.name}")
        os.sync()
        return system

    def keep(self, label: str, rounds: list[targets.Measurement]) -> None:
        """Keeps the round with the median throughput. With an even count, the slower of the middle two is kept."""
        rounds.sort(key=lambda one: one["operations_per_s"])
        chosen = rounds[(len(rounds) - 1) // 2]
        self.results[label] = chosen
        latency = chosen["latency_us"]["p99"] / 1000
        note(f"{label}: {chosen['operations_per_s']:,.0f}/s, p99 {latency:.1f} ms, {chosen['errors']} errors")
        if report.disturbance(chosen) > report.DISTURBED_CORES:
            note(f"  DISTURBED: other processes used {report.disturbance(chosen):.2f} cores")
        if chosen["first_error"]:
            note(f"  first error: {chosen['first_error']}")
        for figure, value in chosen["figures"].items():
            note(f"  {figure}: {value:,.1f}")

    def one(self, contender: Contender, workload: str, more: Sequence[str], clients: int | None = None,
            warmup_min: float = 0) -> targets.Measurement:
        """Runs a workload once."""
        options, system = self.options, contender.system
        clients = clients or (options.list_clients if workload == "list" else options.clients)
        if contender.target == "etcd-grpc":
            more = ["--connections", str(options.grpc_connections), *more]
        if workload in ("batch", "publish"):
            more = ["--batch-size", "100", *more]
        if "--keys" not in more:
            more = ["--keys", str(options.keys), *more]
        if "--value-size" not in more:
            more = ["--value-size", str(options.value_size), *more]
        duration, warmup = options.duration, max(options.warmup, warmup_min)
        if workload == "waiters":
            duration, warmup = max(duration, QUEUE_S), max(warmup, QUEUE_S)
        command = [
            str(self.binary), "bench", workload, "--target", contender.target, "--output", "json",
            "--endpoints", ",".join(contender.endpoints or system.endpoints), "--pids", ",".join(map(str, system.pids())),
            "--clients", str(clients),
            "--duration", f"{duration * 1000:.0f}ms", "--warmup", f"{warmup * 1000:.0f}ms", *more]
        bound = duration + warmup + BENCH_MARGIN_S
        done = subprocess.run(command, stdout=subprocess.PIPE, timeout=bound, check=False)
        if done.returncode != 0:
            raise Failed(f"`{' '.join(command)}` ended with {done.returncode}")
        measured: targets.Measurement = json.loads(done.stdout)
        if options.check and (measured["errors"] or not measured["operations"]):
            raise Failed(f"{contender.label}/{workload}: {measured['operations']} operations, {measured['errors']} errors, "
                         f"the first: {measured['first_error']}")
        return measured


def finish(options: argparse.Namespace, comparison: Comparison) -> int:
    """Prints, writes and checks the results of the parts that have run. Each optional part has its own table."""
    results, code = comparison.results, 0
    if set(options.parts) & set(DEFAULT_PARTS):
        code = finish_default_parts(options, comparison)

    def rate(name: str) -> float | None:
        return results.get(name, {}).get("operations_per_s")

    older = [report.Figure(f"{workload}, {options.value_size} B", "/s", rate(f"current/{workload}"), BASELINE_BOUND, True,
                           rate(f"baseline/{workload}")) for workload in BASELINE_WORKLOADS]
    for part, figures, baseline, method in (
            ("large", large.figures(results), "baseline", f"The stores held {options.pods:,} pods."),
            ("kubernetes", capacity.figures(results), "etcd", f"Each trial measured {options.kubernetes_duration:g} s."),
            ("baseline", older, "older binary", "")):
        if part not in options.parts:
            continue
        table = report.figure_table(figures, baseline=baseline)
        print(report.plain(table), end="\n\n")
        if options.write and method:
            introduction = f"{report.conditions(comparison.description, options.set)} {method}"
            report.write_table(programs.ROOT / "docs/reference/benchmarks.md", part, introduction, [row[:4] for row in table])
        if any(figure.is_unmet() and (options.write or figure.judged() is not None) for figure in figures):
            code = 1
    for label, measured in results.items():
        if "error" in measured:
            print(f"compare: {label}: {measured['error']}", file=sys.stderr)
            code = 2
    return code


def finish_default_parts(options: argparse.Namespace, comparison: Comparison) -> int:
    run, results = comparison.description, comparison.results
    print(report.plain(report.measured_table(results)), end="\n\n")
    if options.check:
        return 0
    if profiled := report.profile_table(results):
        print(report.plain(profiled), end="\n\n")
    rows = targets.rows(results)
    print(report.plain(report.target_table(rows)), end="\n\n")
    print(f"synced 4 KiB write: p50 {run['sync_ms_p50']:.2f} ms, p99 {run['sync_ms_p99']:.2f} ms; "
          f"results in {options.json}")
    if options.write:
        report.write_section(programs.ROOT / "docs/reference/benchmarks.md", report.section(run, results, rows))
        if profiled:
            report.write_section(programs.HERE / "README.md", report.profile_section(profiled))
    missed = [row for row in rows if row.reached() is False]
    unknown = [row for row in rows if row.reached() is None]
    return 1 if missed or (options.write and unknown) else 0


if __name__ == "__main__":
    sys.exit(main())
