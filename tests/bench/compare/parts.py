"""The parts other than `protocols`. Each starts its own nodes."""

import contextlib
import hashlib
import shutil
import time
from collections.abc import Sequence

from bench import profiles
from bench.compare import capacity, large, targets
from bench.compare.comparison import SETTLE_S, Comparison, Contender
from bench.competitors import Etcd
from harness import machine
from harness.machine import Measurement, note
from harness.system import tail

CLIENTS_A_GROUP = 16
# The number of keys with which a node's memory is measured.
MANY_KEYS = 100_000
KUBERNETES_WARMUP_S = 3
BASELINE_WORKLOADS = ["put", "get", "lock"]
BASELINE_ZOOKEEPER_WORKLOADS = ["put", "get"]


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
        takers, trees = [], []
        for label, binary in (("baseline", comparison.options.baseline), ("current", comparison.binary)):
            system = comparison.caucus(label, binary=binary)
            running.enter_context(comparison.started(system))
            takers.append(Contender(system, label, "etcd-grpc", BASELINE_WORKLOADS))
            trees.append(Contender(system, label, "zookeeper", BASELINE_ZOOKEEPER_WORKLOADS, system.listeners["zookeeper"]))
        time.sleep(SETTLE_S)
        take_turns(comparison, takers, [])
        take_turns(comparison, trees, [], "-zookeeper")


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


def kubernetes_search(comparison: Comparison, name: str) -> tuple[capacity.Search, Measurement]:
    """Returns a search and its conditions. It continues the trials of `--known` if those had the same conditions."""
    options = comparison.options
    with comparison.programs[name].open("rb") as program:
        conditions = {"sha256": hashlib.file_digest(program, "sha256").hexdigest(), "duration_s": options.kubernetes_duration,
                      "settings": [] if name == "etcd" else options.set}
    known = comparison.results.pop(f"kubernetes/{name}", {"conditions": conditions, "trials": []})
    if known["conditions"] != conditions:
        note(f"kubernetes/{name}: discarding the known trials, which had another binary, duration or settings")
        known["trials"] = []
    sizes = capacity.ladder(options.kubernetes_precision, options.kubernetes_nodes_max)
    return capacity.Search(sizes, options.kubernetes_nodes[name], options.rounds, known["trials"]), conditions


def kubernetes(comparison: Comparison) -> None:
    """Finds each system's largest Kubernetes cluster. The systems take turns, and each trial has new nodes."""
    options = comparison.options
    titles = {"caucus": "Caucus", "baseline": options.baseline_name, "etcd": "etcd"}
    searches = {name: kubernetes_search(comparison, name) for name in titles
                if name in options.only and name in comparison.programs}

    def save() -> None:
        for name, (search, conditions) in searches.items():
            comparison.results[f"kubernetes/{name}"] = {"name": titles[name], "conditions": conditions, **search.result()}
        comparison.save()

    save()
    while turns := [(name, search, nodes) for name, (search, _) in searches.items() if (nodes := search.next_size())]:
        for name, search, nodes in turns:
            with comparison.started(comparison.with_defaults("kubernetes", name)) as system:
                # A baseline runs its own load generator, because a newer one also checks for the bugs that were fixed since.
                generator = comparison.programs[name] if name == "baseline" else comparison.binary
                more = [] if name == "baseline" else ["--fail-fast"]
                measured = capacity.trial(generator, system, nodes, options.kubernetes_duration, KUBERNETES_WARMUP_S, more)
                if exits := [process.returncode for process in system.processes if process.poll() is not None]:
                    measured |= {"passed": False, "error": f"nodes have exited with {exits}"}
            search.trials.append(measured)
            save()
            if "error" in measured or any(objective["failures"] for objective in measured["objectives"]):
                for log in sorted(system.directory.glob("*.log")):
                    note(f"{log.name}:\n{tail(log)}")
            shutil.rmtree(system.directory)
            note(f"kubernetes/{name}, {nodes:,} nodes: {capacity.outcome(measured)}{capacity.details(measured)}")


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
