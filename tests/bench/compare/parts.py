"""The parts other than `protocols`. Each starts its own nodes."""

import contextlib
import shutil
import time
from collections.abc import Sequence

from bench import profiles
from bench.compare import capacity, large, targets
from bench.compare.comparison import SETTLE_S, Comparison, Contender
from bench.competitors import Etcd
from harness import machine
from harness.cluster import Cluster
from harness.machine import Measurement, note

CLIENTS_A_GROUP = 16
# The number of keys with which a node's memory is measured.
MANY_KEYS = 100_000
KUBERNETES_WARMUP_S = 3
BASELINE_WORKLOADS = ["put", "get", "lock"]


def take_turns(comparison: Comparison, takers: Sequence[Contender], more: Sequence[str], suffix: str = "") -> None:
    """Runs the contenders' common workloads. Only the first round preloads."""
    skip: list[str] = []
    for workload in takers[0].workloads if takers else []:
        rounds: dict[str, list[Measurement]] = {taker.label: [] for taker in takers}
        for _ in range(comparison.options.rounds):
            for taker in takers:
                rounds[taker.label].append(comparison.one(taker, workload, [*more, *skip]))
            skip = ["--skip-preload"]
        for label, measured in rounds.items():
            comparison.keep(f"{label}/{workload}{suffix}", measured)


def baseline(comparison: Comparison) -> None:
    """Compares this binary with an older one on small requests, in alternating runs of the same load generator."""
    with contextlib.ExitStack() as running:
        takers = []
        for label, binary in (("baseline", comparison.options.baseline), ("current", comparison.binary)):
            system = running.enter_context(comparison.started(comparison.caucus(label, binary=binary)))
            takers.append(Contender(system, label, "etcd-grpc", BASELINE_WORKLOADS))
        time.sleep(SETTLE_S)
        take_turns(comparison, takers, [])


def values_10kb(comparison: Comparison) -> None:
    """Measures values of 10 KB on fresh nodes, in alternating runs."""
    with contextlib.ExitStack() as running:
        pair = comparison.pair("10kb", etcd_quota=Etcd.LARGE_QUOTA_BYTES)
        takers = [Contender(running.enter_context(comparison.started(system)), label, "etcd-grpc", targets.LARGE_WORKLOADS)
                  for system, label in pair]
        time.sleep(SETTLE_S)
        take_turns(comparison, takers, ["--value-size", str(targets.LARGE_VALUE_BYTES)], "-10kb")
    shutil.rmtree(comparison.directory / "10kb", ignore_errors=True)


def large_store(comparison: Comparison) -> None:
    """Measures a store with the pods of Kubernetes' largest cluster."""
    phases = large.Large(comparison.options, comparison.directory / "large", comparison.binary, comparison.record)
    phases.run(comparison.programs.get("etcd"))


def kubernetes(comparison: Comparison) -> None:
    """Finds each system's largest Kubernetes cluster. The systems take turns, and each trial has new nodes."""
    options = comparison.options
    searches = {label: capacity.Search(options.kubernetes_nodes, options.kubernetes_nodes_max, options.kubernetes_precision)
                for _, label in comparison.pair("kubernetes")}
    while any(search.next_size() for search in searches.values()):
        for paired, label in comparison.pair("kubernetes", etcd_quota=Etcd.LARGE_QUOTA_BYTES):
            if not (nodes := searches[label].next_size()):
                continue
            # Servers with their default threads, as for etcd. In the other parts, the nodes divide the cores.
            is_caucus = isinstance(paired, Cluster)
            system = Cluster("caucus", comparison.directory, comparison.binary, options.set) if is_caucus else paired
            with comparison.started(system):
                measured = capacity.trial(comparison.binary, system, nodes, options.kubernetes_duration, KUBERNETES_WARMUP_S)
            shutil.rmtree(system.directory)
            note(f"{label}/kubernetes, {nodes:,} nodes: {capacity.outcome(measured)}{capacity.details(measured)}")
            searches[label].record(measured)
            comparison.record(f"{label}/kubernetes", searches[label].result())


def scenarios(comparison: Comparison) -> None:
    """Measures watchers, waiters and leases on fresh nodes, so that memory use reflects only the scenario."""
    for name, (workload, clients, more) in targets.SCENARIOS.items():
        rounds: dict[str, list[Measurement]] = {}
        for turn in range(comparison.options.rounds):
            for system, label in comparison.pair(f"{name}-{turn}"):
                if workload == "leases" and (turn > 0 or isinstance(system, Etcd)):
                    # Run once, because a median would hide a lost lease. etcd is skipped: it needs many minutes for this
                    # many leases, loses most of them, and no target requires its result.
                    continue
                with comparison.started(system):
                    contender = Contender(system, label, "etcd-grpc", [workload])
                    rounds.setdefault(label, []).append(comparison.one(contender, workload, more, clients))
        for label, measured in rounds.items():
            comparison.keep(f"{label}/{name}", measured)


def memory(comparison: Comparison) -> None:
    """Measures the memory of a node after startup, and with many keys."""
    for system, label in comparison.pair("memory", groups=targets.MEMORY_GROUPS):
        with comparison.started(system):
            time.sleep(5 * SETTLE_S)
            at_rest = machine.resident(system)
            loader = Contender(system, label, "etcd-grpc", ["get"])
            comparison.one(loader, "get", ["--keys", str(MANY_KEYS)])
            time.sleep(5 * SETTLE_S)
            full = machine.resident(system)
        comparison.results[f"{label}/memory"] = {"rss_bytes_at_rest": at_rest, "rss_bytes_full": full}
        note(f"{label}/memory: {at_rest >> 20} MiB per node at rest, {full >> 20} MiB with {MANY_KEYS:,} keys")


def groups(comparison: Comparison) -> None:
    """Measures the cost of an additional group, busy and idle, which must be negligible."""
    if "caucus" not in comparison.options.only:
        return
    for groups in (targets.FEW_GROUPS, targets.MANY_GROUPS):
        system = comparison.caucus(f"caucus-{groups}", f"cluster.groups={groups}")
        with comparison.started(system):
            # Exclude the initial elections, leader balancing and cache warm-up from the idle measurement.
            time.sleep(5 * SETTLE_S)
            comparison.results[f"{system.name}/idle"] = machine.idle(system, comparison.options.idle)
            contender = Contender(system, system.name, "caucus", ["put"])
            clients = CLIENTS_A_GROUP * groups
            comparison.keep(f"{system.name}/put-16-a-group", [comparison.one(contender, "put", [], clients)])


def cpu_profiles(comparison: Comparison) -> None:
    """Profiles the throughput bottlenecks in separate runs, because sampling reduces throughput."""
    if "caucus" not in comparison.options.only:
        return
    file = comparison.directory / "perf.data"
    with comparison.started(comparison.caucus("profiles")) as system:
        workloads = ["put", "get", "txn", "txn2", "lock", "watchers", "watchers-of-one-key"]
        grpc = Contender(system, "gRPC", "etcd-grpc", workloads)
        comparison.one(grpc, "put", [])
        for contender in (Contender(system, "HTTP", "caucus", ["put", "get", "lock"]), grpc):
            for name in contender.workloads:
                workload, clients, more = targets.SCENARIOS.get(name, (name, None, []))
                with profiles.recording(system, file):
                    measured = comparison.one(contender, workload, ["--skip-preload", *more], clients)
                whole = measured["duration_s"] * machine.cores()
                servers, generator = measured["servers"]["cpu_s"] / whole, measured["load_cpu_s"] / whole
                shares = {part: share * servers for part, share in profiles.shares(file).items()}
                shares |= {"load generator": generator, "idle, or others": max(0, 1 - servers - generator)}
                comparison.results[f"{name}, {contender.label}"] = {"shares": shares}
