"""The part `protocols`: the same workloads on every system and protocol."""

import contextlib
import time
from collections.abc import Iterator, Sequence

from bench.compare import capacity, targets
from bench.compare.comparison import SETTLE_S, Comparison, Contender
from bench.competitors import Etcd, Zookeeper
from harness import machine
from harness.machine import Measurement, note
from harness.system import Failed, System

# The minimum warm-up of ZooKeeper's JIT compiler. Its writes still become faster after that.
JIT_WARMUP_S = 12


def start_contenders(comparison: Comparison, running: contextlib.ExitStack) -> Iterator[Contender]:
    """Starts the selected systems."""
    options, directory = comparison.options, comparison.directory
    found, tuned = comparison.programs, not (options.untuned or options.check)
    if "etcd" in found:
        etcd = running.enter_context(comparison.started(Etcd("etcd", directory, found["etcd"])))
        yield Contender(etcd, "etcd-grpc", "etcd-grpc", targets.GRPC_WORKLOADS)
        yield Contender(etcd, "etcd-json", "etcd-json", ["put", "get"])
        if tuned:
            system = running.enter_context(comparison.started(Etcd("etcd-tuned", directory, found["etcd"], tuned=True)))
            yield Contender(system, "etcd-tuned-grpc", "etcd-grpc", ["put", "get"])
    if "debian-etcd" in found:
        system = running.enter_context(comparison.started(Etcd("debian-etcd", directory, found["debian-etcd"])))
        yield Contender(system, "debian-etcd-grpc", "etcd-grpc", ["put", "get"])
    if "zookeeper" in found:
        system = running.enter_context(comparison.started(Zookeeper("zookeeper", directory, found["zookeeper"])))
        yield Contender(system, "zookeeper", "zookeeper", ["put", "get", "lock"])
        if tuned:
            system = Zookeeper("zookeeper-tuned", directory, found["zookeeper"], tuned=True)
            running.enter_context(comparison.started(system))
            yield Contender(system, "zookeeper-tuned", "zookeeper", ["put", "get"])
    if "caucus" in options.only:
        caucus = running.enter_context(comparison.started(comparison.caucus("caucus")))
        yield Contender(caucus, "caucus-grpc", "etcd-grpc", targets.GRPC_WORKLOADS)
        yield Contender(caucus, "caucus", "caucus", ["put", "get", "batch", "lock", "publish"])
        if tuned:
            system = comparison.caucus("caucus-tuned", "cluster.groups=1", "node.huge_pages=true")
            running.enter_context(comparison.started(system))
            yield Contender(system, "caucus-tuned-grpc", "etcd-grpc", ["put", "get", "txn", "txn2", "lock"])
        # A znode tree lives in one group, which a single thread would limit. ZooKeeper uses one thread per core.
        threads = f"node.threads={machine.cores()}"
        trees = comparison.caucus("caucus-zookeeper", threads)
        running.enter_context(comparison.started(trees))
        yield Contender(trees, "caucus-zookeeper", "zookeeper", ["put", "get", "lock"], trees.listeners["zookeeper"])
        # Without a warm-up, a sequential read may miss a key that another session has just preloaded.
        if options.warmup > 0:
            trees = comparison.caucus("caucus-zookeeper-sequential", threads, "zookeeper.reads=sequential")
            running.enter_context(comparison.started(trees))
            yield Contender(trees, "caucus-zookeeper-sequential", "zookeeper", ["get"], trees.listeners["zookeeper"])


def protocols(comparison: Comparison) -> None:
    """Runs all systems at once and loads them in turn, so that changes on the machine affect them equally."""
    options = comparison.options
    with contextlib.ExitStack() as running:
        contenders = list(start_contenders(comparison, running))
        time.sleep(SETTLE_S)
        known = dict.fromkeys(workload for contender in contenders for workload in contender.workloads)
        chosen = options.workloads.split(",") if options.workloads else known
        loaded: set[System] = set()
        for workload in chosen:
            takers = [contender for contender in contenders if workload in contender.workloads]
            rounds: dict[str, list[Measurement]] = {contender.label: [] for contender in takers}
            for turn in range(options.rounds):
                for taker in takers:
                    more = ["--skip-preload"] if taker.system in loaded else []
                    is_cold = turn == 0 and taker.target == "zookeeper" and options.warmup > 0
                    rounds[taker.label].append(comparison.one(taker, workload, more, warmup_min=JIT_WARMUP_S if is_cold else 0))
                    # These workloads do not preload the keys that other workloads read.
                    loaded |= {taker.system} if workload not in ("lock", "publish") else set()
            for label, measured in rounds.items():
                comparison.keep(f"{label}/{workload}", measured)
        if options.check:
            check_kubernetes(comparison, contenders)


def check_kubernetes(comparison: Comparison, contenders: Sequence[Contender]) -> None:
    """Runs one second of the Kubernetes workload on the systems that are already up."""
    for contender in contenders:
        if contender.target == "etcd-grpc":
            measured = capacity.trial(comparison.binary, contender.system, 5, 1, 0, ["--key-prefix", "/registry", "--force"])
            if not capacity.is_complete(measured):
                raise Failed(f"{contender.label}/kubernetes: {capacity.outcome(measured)}")
            note(f"{contender.label}/kubernetes: all objectives measured")
