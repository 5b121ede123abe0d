"""Operations on a store of Kubernetes pods, shared by the part `large` of `compare` and by `tenfold`."""

import contextlib
import dataclasses
import json
import pathlib
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator

from cluster import COMMAND_TIMEOUT_S, Cluster
from machine import note
from systems import Failed, System, die_with_parent
from targets import Measurement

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

    def arguments(self, operation: str, options: dict[str, object]) -> list[str]:
        options = {"keys": self.count, "key_prefix": self.prefix, "value_size": self.value_bytes, "page_size": PAGE_KEYS,
                   "clients": 1, "warmup": 0, "duration": 0, "endpoints": ",".join(self.system.endpoints), **options}
        words = [word for name, value in options.items() for word in (f"--{name.replace('_', '-')}", str(value))]
        return [str(self.binary), "bench", "pods", "--operation", operation, "--output", "json", *words]

    def run(self, operation: str, **options: object) -> Measurement:
        """Runs `caucus bench pods`. Any failed request fails the measurement."""
        done = subprocess.run(self.arguments(operation, options), capture_output=True, text=True,
                              timeout=COMMAND_TIMEOUT_S, check=False)
        if done.returncode:
            raise Failed(f"{self.system.name}, {operation}: {done.stderr.strip()}")
        measured: Measurement = json.loads(done.stdout)
        return measured

    @contextlib.contextmanager
    def background(self, operation: str, **options: object) -> Iterator[Measurement]:
        """Runs a load during a block. The yielded report is filled in when the block ends; failures are part of it."""
        measured: Measurement = {}
        arguments = self.arguments(operation, {"duration": 2 * COMMAND_TIMEOUT_S, **options})
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
                              preexec_fn=die_with_parent) as load:  # noqa: PLW1509 - no threads run
            try:
                time.sleep(MARGIN_S)
                yield measured
                time.sleep(MARGIN_S)
                load.send_signal(signal.SIGINT)
                output, errors = load.communicate(timeout=COMMAND_TIMEOUT_S)
            finally:
                load.kill()
        if not output:
            raise Failed(f"{self.system.name}, {operation} in the background: {errors.strip()}")
        measured |= json.loads(output)
        if measured["errors"]:
            note(f"  {operation} in the background: {errors.strip()}")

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
