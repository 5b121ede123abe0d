"""Operations on a store of Kubernetes pods, shared by the part `large` of `compare` and by `tenfold`."""

import contextlib
import dataclasses
import pathlib
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator

from bench import load
from lib.pyharness.cluster import COMMAND_TIMEOUT_S, Cluster
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import Failed, System

PREFIX = "/registry"
POD_BYTES = 10_000
PAGE_KEYS = 500
# A transaction stays below the request limit of 1.5 MiB, and within etcd's limit of 128 operations.
BATCH_KEYS = 128
BACKGROUND_WRITES_PER_S = 100
# The background load runs this long before and after the operation that it accompanies.
MARGIN_S = 1


@dataclasses.dataclass
class Store:
    """A running system with `count` keys below `prefix`."""

    binary: pathlib.Path
    system: System
    count: int
    prefix: str = PREFIX
    value_bytes: int = POD_BYTES

    def megabytes(self) -> float:
        """The size of the current values, uncompressed and without replication."""
        return self.count * self.value_bytes / 1e6

    def arguments(self, operation: str, options: dict[str, object]) -> list[object]:
        options = {"keys": self.count, "key_prefix": self.prefix, "value_size": self.value_bytes, "page_size": PAGE_KEYS,
                   "clients": 1, "warmup": 0, "duration": 0, **options}
        words = [word for name, value in options.items() for word in (f"--{name.replace('_', '-')}", value)]
        return ["pods", "--operation", operation, *words]

    def run(self, operation: str, endpoint: str = "", /, **options: object) -> Measurement:
        """Runs `caucus bench pods` against one endpoint or all. Any failed request fails the measurement."""
        endpoints = [endpoint] if endpoint else self.system.endpoints
        return load.run(self.binary, endpoints, *self.arguments(operation, options), timeout_s=COMMAND_TIMEOUT_S)

    @contextlib.contextmanager
    def background(self, operation: str, **options: object) -> Iterator[Measurement]:
        """Runs a load during a block. The yielded report is filled in when the block ends; failures are part of it."""
        measured: Measurement = {}
        arguments = self.arguments(operation, {"duration": 2 * COMMAND_TIMEOUT_S, **options})
        with load.started(self.binary, self.system.endpoints, *arguments) as process:
            time.sleep(MARGIN_S)
            yield measured
            time.sleep(MARGIN_S)
            process.send_signal(signal.SIGINT)
            measured |= load.result(process, COMMAND_TIMEOUT_S, check=False)
        if measured["errors"]:
            note(f"  {operation} in the background: {measured['errors']} errors, the first: {measured['first_error']}")

    def fill(self, first_key: int = 0) -> Measurement:
        """Writes the keys from `first_key` on, as fast as possible."""
        return self.run("fill", first_key=first_key, batch_size=BATCH_KEYS, clients=6)

    def median_ms(self, operation: str, seconds: float, **options: object) -> float:
        """The median latency of one client that uses all endpoints in turn."""
        measured = self.run(operation, duration=f"{seconds * 1000:.0f}ms", connections=len(self.system.endpoints), **options)
        return latency_ms(measured, "p50")

    def list_s(self) -> float:
        """The time to read all keys in pages."""
        measured = self.run("list")
        if measured["keys"] != measured["requests"] * self.count:
            raise Failed(f"{self.system.name} lists {measured['keys']:,} of {self.count:,} keys")
        return latency_ms(measured, "p50") / 1000

    def beside_writes(self, operation: Callable[[], object]) -> Measurement:
        """Times an operation while pods are updated in an open loop."""
        with self.background("update", rate=BACKGROUND_WRITES_PER_S, clients=3) as writes:
            measured = self.timed(operation)
        return measured | {"slowest_write_ms": latency_ms(writes, "max"), "failed_writes": writes["errors"]}

    def timed(self, operation: Callable[[], object]) -> Measurement:
        begin = time.monotonic()
        operation()
        seconds = time.monotonic() - begin
        return {"seconds": seconds, "mb_per_s": self.megabytes() / seconds}


def latency_ms(measured: Measurement, quantile: str) -> float:
    return float(measured["latency_us"][quantile]) / 1000


def home(cluster: Cluster) -> Measurement:
    """The vnode and the group of all pods, and the leader of that group."""
    found = cluster.request(f"/v1/ring?key={PREFIX}/pods/namespace-0/object")
    leader = cluster.request(f"/v1/groups/{found['group']}")["leader"]
    if leader is None:
        raise Failed(f"group {found['group']} has no leader")
    return {"vnode": found["vnode"], "group": found["group"], "leader": leader}


def move(cluster: Cluster, store: Store) -> Measurement:
    """Moves the pods' vnode to another group."""
    source = home(cluster)
    target = 2 if source["group"] == 1 else 1
    return store.beside_writes(lambda: cluster.command("vnode", "move", source["vnode"], "--to", target, "--wait"))


def backup(cluster: Cluster, store: Store, place: pathlib.Path) -> Measurement:
    """Replaces `place` with a full backup."""
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir()
    return store.beside_writes(lambda: cluster.command("backup", "create", "--full", place))


def attempt(name: str, phase: Callable[[], Measurement]) -> Measurement:
    """Runs a phase and prints its result. A failure becomes the result, so that later phases still run."""
    begin = time.monotonic()
    try:
        measured = phase()
    except (Failed, OSError, subprocess.SubprocessError) as error:
        measured = {"error": str(error)}
    figures = (f"{key} {value:,.2f}" if isinstance(value, float) else f"{key} {value}" for key, value in measured.items())
    note(f"{name} ({time.monotonic() - begin:.0f} s): {', '.join(figures)}")
    return measured
