"""The part `protocols`: the same workloads on every system and protocol."""

from collections.abc import Iterator

from bench.compare import capacity, targets
from bench.compare.comparison import Comparison, Contender
from bench.competitors import Etcd, Zookeeper
from lib.pyharness.machine import note
from lib.pyharness.system import Failed

WORKLOADS = [*targets.GRPC_WORKLOADS, "batch", "publish"]


def beside_etcd(comparison: Comparison) -> Iterator[Contender]:
    """The other protocols get separate clusters, so that the stores of the gRPC rows have received the same workloads."""
    options, directory, found = comparison.options, comparison.directory, comparison.programs
    for system, other in zip(comparison.grpc_systems("protocols"), comparison.grpc_systems("http"), strict=True):
        yield Contender(system, f"{system.name}-grpc", "etcd-grpc", targets.GRPC_WORKLOADS)
        if system.name == "etcd":
            yield Contender(other, "etcd-json", "etcd-json", ["put", "get"])
        elif system.name == "caucus":
            yield Contender(other, "caucus", "caucus", ["put", "get", "batch", "lock", "publish"])
            yield Contender(other, "caucus-rust", "rust-client", ["put", "get"])
    if options.untuned:
        return
    if "etcd" in found:
        system = Etcd("etcd-tuned", directory, found["etcd"], tuned=True)
        yield Contender(system, "etcd-tuned-grpc", "etcd-grpc", ["put", "get"])
        yield Contender(Etcd("debian-etcd", directory, found["debian-etcd"]), "debian-etcd-grpc", "etcd-grpc", ["put", "get"])
    if "caucus" in options.only:
        system = comparison.caucus("caucus-tuned", "cluster.groups=1", "node.huge_pages=true")
        yield Contender(system, "caucus-tuned-grpc", "etcd-grpc", ["put", "get", "txn", "txn2", "lock"])


def beside_zookeeper(comparison: Comparison) -> Iterator[Contender]:
    """A znode tree lives in one group, so the layout `one-group` adds nothing here."""
    options, directory, found = comparison.options, comparison.directory, comparison.programs
    if "zookeeper" in found:
        yield Contender(Zookeeper("zookeeper", directory, found["zookeeper"]), "zookeeper", "zookeeper", ["put", "get", "lock"])
        if not options.untuned:
            tuned = Zookeeper("zookeeper-tuned", directory, found["zookeeper"], tuned=True)
            yield Contender(tuned, "zookeeper-tuned", "zookeeper", ["put", "get"])
    if "caucus" in options.only:
        trees = comparison.caucus("caucus-zookeeper")
        yield Contender(trees, "caucus-zookeeper", "zookeeper", ["put", "get", "lock"])
        if "zookeeper" in found:
            yield Contender(trees, "caucus-beside-zookeeper", "caucus", ["get", "lock"])
        # Without a warm-up, a sequential read may miss a key that another session has just preloaded.
        if options.warmup > 0:
            trees = comparison.caucus("caucus-zookeeper-sequential", "zookeeper.reads=sequential")
            yield Contender(trees, "caucus-zookeeper-sequential", "zookeeper", ["get"])


def protocols(comparison: Comparison) -> None:
    """Only the systems that are compared with each other run together, because idle clusters use CPU time too."""
    options = comparison.options
    for contenders in (beside_etcd, beside_zookeeper):
        selected = [it for it in contenders(comparison) if it.target == "etcd-grpc" or not options.grpc_only]
        comparison.take_turns(selected, options.workloads.split(",") if options.workloads else WORKLOADS)
    if options.check:
        check_kubernetes(comparison)


def check_kubernetes(comparison: Comparison) -> None:
    """Runs one second of the Kubernetes workload."""
    for system in comparison.grpc_systems("kubernetes"):
        with comparison.started(system):
            measured = capacity.trial(comparison.binary, system, 5, 1, 0, ["--key-prefix", "/registry", "--force"])
        if not capacity.is_complete(measured):
            raise Failed(f"{system.name}/kubernetes: {capacity.outcome(measured)}")
        note(f"{system.name}/kubernetes: all objectives measured")
