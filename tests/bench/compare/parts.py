"""The parts other than `protocols`. Each starts its own nodes."""

import functools
import time

from bench import profiles, publish, turns
from bench.compare import capacity, large, targets
from bench.compare.comparison import SETTLE_S, Comparison, Contender
from lib.pyharness import machine
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import System, tail

CLIENTS_A_GROUP = 16
# The number of keys with which a node's memory is measured.
MANY_KEYS = 100_000
KUBERNETES_WARMUP_S = 3
BASELINE_WORKLOADS = ["put", "get", "lock"]
BASELINE_ZOOKEEPER_WORKLOADS = ["put", "get"]


def baseline(comparison: Comparison) -> None:
    """Compares this binary with an older one on small requests, in alternating runs of the same load generator."""
    systems = [comparison.caucus("baseline", binary=comparison.options.baseline), comparison.caucus("current")]
    for target, workloads, suffix in (("etcd-grpc", BASELINE_WORKLOADS, ""),
                                      ("zookeeper", BASELINE_ZOOKEEPER_WORKLOADS, "-zookeeper")):
        comparison.take_turns([Contender(system, system.name, target, workloads) for system in systems], workloads, [], suffix)


def values_10kb(comparison: Comparison) -> None:
    """Measures values of 10 KB on fresh nodes, in alternating runs."""
    takers = [Contender(system, f"{system.name}-grpc", "etcd-grpc", targets.LARGE_WORKLOADS)
              for system in comparison.grpc_systems("10kb")]
    comparison.take_turns(takers, targets.LARGE_WORKLOADS, ["--value-size", str(targets.LARGE_VALUE_BYTES)], "-10kb")


def large_store(comparison: Comparison) -> None:
    """Measures a store with the pods of Kubernetes' largest cluster. The phases share the store, so they are one step."""
    phases = large.Large(comparison.options, comparison.directory / "large", comparison.binary, comparison.record)
    if not comparison.is_done(*phases.labels()):
        phases.run(comparison.programs.get("etcd"))


def kubernetes_search(comparison: Comparison, name: str) -> tuple[capacity.Search, Measurement]:
    """Returns a search and its conditions. It continues the trials of `--known` if those had the same conditions."""
    options = comparison.options
    conditions = {"sha256": publish.sha256(comparison.programs[name]), "duration_s": options.kubernetes_duration,
                  "settings": [] if name == "etcd" else options.set}
    known = comparison.results.pop(f"kubernetes/{name}", {"conditions": conditions, "trials": []})
    if known["conditions"] != conditions:
        note(f"kubernetes/{name}: discarding the known trials, which had another binary, duration or settings")
        known["trials"] = []
    sizes = capacity.ladder(options.kubernetes_precision, options.kubernetes_nodes_max)
    return capacity.Search(sizes, options.kubernetes_nodes[name], options.rounds, known["trials"]), conditions


def kubernetes_trial(comparison: Comparison, name: str, nodes: int) -> Measurement:
    options = comparison.options
    with comparison.started(comparison.with_defaults("kubernetes", name, *options.set)) as system:
        # A baseline runs its own load generator, because a newer one also checks for the bugs that were fixed since.
        generator = comparison.programs[name] if name == "baseline" else comparison.binary
        more = [] if name == "baseline" else ["--fail-fast"]
        measured = turns.observed(system, lambda: capacity.trial(
            generator, system, nodes, options.kubernetes_duration, KUBERNETES_WARMUP_S, more))
        if exits := [process.returncode for process in system.processes if process.poll() is not None]:
            measured |= {"passed": False, "error": f"nodes have exited with {exits}"}
        measured["errors"] = sum(objective["failures"] for objective in measured["objectives"])
        if "error" in measured or measured["errors"]:
            for log in sorted(system.directory.glob("*.log")):
                note(f"{log.name}:\n{tail(log)}")
    note(f"kubernetes/{name}, {nodes:,} nodes: {capacity.outcome(measured)}{capacity.details(measured)}")
    return measured


def kubernetes(comparison: Comparison) -> None:
    """Finds each system's largest Kubernetes cluster. The systems take turns, and each trial has new nodes."""
    options = comparison.options
    titles = {"caucus": "Caucus", "one-group": "Caucus, one group", "baseline": options.baseline_name, "etcd": "etcd"}
    searches = {name: kubernetes_search(comparison, name) for name in titles
                if name in options.only and name in comparison.programs}

    def save() -> None:
        for name, (search, conditions) in searches.items():
            comparison.results[f"kubernetes/{name}"] = {"name": titles[name], "conditions": conditions, **search.result()}
        comparison.save()

    save()
    retries = dict.fromkeys(searches, options.retries)
    while due := [(name, search, nodes) for name, (search, _) in searches.items() if (nodes := search.next_size())]:
        for name, search, nodes in due:
            measured = kubernetes_trial(comparison, name, nodes)
            if not measured["passed"] and turns.is_replaceable(measured):
                note(f"  DISTURBED: other work used {turns.disturbance(measured):.2f} cores; retries left: {retries[name]}")
                if retries[name]:
                    retries[name] -= 1
                    continue
            search.trials.append(measured)
            save()


def scenarios(comparison: Comparison) -> None:
    """Measures watchers, waiters and leases on fresh nodes, so that memory use reflects only the scenario."""
    def turn(system: System, name: str) -> Measurement:
        workload, clients, more = targets.SCENARIOS[name]
        with comparison.started(system):
            return comparison.one(Contender(system, system.name, "etcd-grpc", [workload]), workload, more, clients)

    for name in targets.SCENARIOS:
        # The leases run once, because a median would hide a lost lease. etcd is skipped: it needs many minutes for this
        # many leases, loses most of them, and no target requires its result.
        rows = {f"{system.name}-grpc/{name}": functools.partial(turn, system, name)
                for system in comparison.grpc_systems(name) if (name, system.name) != ("leases", "etcd")}
        if not comparison.is_done(*rows):
            comparison.measure(rows, 1 if name == "leases" else comparison.options.rounds)


def memory(comparison: Comparison) -> None:
    """Measures the memory of a node after startup, and with many keys."""
    for system in comparison.grpc_systems("memory"):
        label = f"{system.name}-grpc/memory"
        if comparison.is_done(label):
            continue
        with comparison.started(system):
            time.sleep(5 * SETTLE_S)
            at_rest = machine.resident(system)
            comparison.one(Contender(system, system.name, "etcd-grpc", ["get"]), "get", ["--keys", str(MANY_KEYS)])
            time.sleep(5 * SETTLE_S)
            full = machine.resident(system)
        comparison.record(label, {"rss_bytes_at_rest": at_rest, "rss_bytes_full": full})
        note(f"{label}: {at_rest >> 20} MiB per node at rest, {full >> 20} MiB with {MANY_KEYS:,} keys")


def groups(comparison: Comparison) -> None:
    """Measures the cost of an additional group, busy and idle, which must be negligible."""
    if "caucus" not in comparison.options.only:
        return
    for groups in (targets.FEW_GROUPS, targets.MANY_GROUPS):
        system = comparison.caucus(f"caucus-{groups}", f"cluster.groups={groups}")
        label = f"{system.name}/put-16-a-group"
        if comparison.is_done(label):
            continue
        with comparison.started(system):
            # Exclude the initial elections, leader balancing and cache warm-up from the idle measurement.
            time.sleep(5 * SETTLE_S)
            comparison.results[f"{system.name}/idle"] = machine.idle(system, comparison.options.idle)
            contender = Contender(system, system.name, "caucus", ["put"])
            comparison.measure({label: functools.partial(comparison.one, contender, "put", [], CLIENTS_A_GROUP * groups)}, 1)


def cpu_profiles(comparison: Comparison) -> None:
    """Profiles the throughput bottlenecks in separate runs, because sampling reduces throughput."""
    workloads = ["put", "get", "txn", "txn2", "lock", "watchers", "watchers-of-one-key"]
    if "caucus" not in comparison.options.only or comparison.is_done(f"{workloads[-1]}, gRPC"):
        return
    file = comparison.directory / "perf.data"
    with comparison.started(comparison.caucus("profiles")) as system:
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
                comparison.record(f"{name}, {contender.label}", {"shares": shares})
