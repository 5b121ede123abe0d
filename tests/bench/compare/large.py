"""The part `large` of `compare`: the pods of Kubernetes' largest cluster, in Caucus and in etcd."""

import argparse
import contextlib
import dataclasses
import functools
import pathlib
import shutil
import statistics
import time
from collections.abc import Callable, Iterator

from bench import load, pods, turns
from bench.competitors import Etcd
from bench.pods import Store, latency_ms
from lib.pyharness import machine
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import MEBIBYTE, Measurement
from lib.pyharness.system import NODES

PODS = 150_000
# Both systems run these phases, in turns. The fill always runs.
SHARED_PHASES = ["page", "list", "update"]
PHASES = [*SHARED_PHASES, "overload", "age", "move", "backup", "rebuild", "restore", "reclaim"]
WRITES_PER_S = 500
LISTERS = 8
OVERLOAD_TURNS = 5
# The next three values apply at `PODS` pods, and scale with `--pods`.
DELETED_KEYS = 200_000
OVERWRITTEN_BYTES = 500_000_000
LOAD_S = 10
RECLAIM_S = 60


class Large:
    """The phases. Each stores its result under `large/SYSTEM/PHASE` as soon as it ends."""

    def __init__(self, options: argparse.Namespace, directory: pathlib.Path, binary: pathlib.Path,
                 keep: Callable[[str, Measurement], None]) -> None:
        self.options = options
        self.directory = directory
        self.binary = binary
        self.keep = keep
        self.scale: float = min(1, options.pods / PODS)
        self.load_s = max(1, round(LOAD_S * self.scale))
        self.is_compacted = False
        self.backups = directory / "backup"
        self.cluster = Cluster("caucus", directory, binary, options.set)
        self.store = Store(binary, self.cluster, options.pods)

    def run(self, etcd: pathlib.Path | None) -> None:
        with contextlib.ExitStack() as caucus_running:
            with contextlib.ExitStack() as etcd_running:
                stores = []
                if etcd:
                    system = Etcd("etcd", self.directory, etcd, quota_bytes=Etcd.LARGE_QUOTA_BYTES)
                    stores.append(Store(self.binary, etcd_running.enter_context(system), self.options.pods))
                if "caucus" in self.options.only:
                    caucus_running.enter_context(self.cluster)
                    stores.append(self.store)
                stores = [store for store in stores if self.phase(store.system.name, "fill", store)]
                for name in self.selected(SHARED_PHASES):
                    for store in stores:
                        self.phase(store.system.name, name, store)
            shutil.rmtree(self.directory / "etcd", ignore_errors=True)
            if self.store in stores:
                for name in self.selected(["overload", "age", "move", "backup", "rebuild"]):
                    self.phase("caucus", name)
        shutil.rmtree(self.cluster.directory, ignore_errors=True)
        if "caucus" in self.options.only:
            for name in self.selected(["restore", "reclaim"]):
                self.phase("caucus", name)
        shutil.rmtree(self.backups, ignore_errors=True)

    def selected(self, names: list[str]) -> list[str]:
        return [name for name in names if name in self.options.phases]

    def labels(self) -> list[str]:
        return [f"large/{system}/{name}" for system, names in (("etcd", SHARED_PHASES), ("caucus", PHASES))
                if system in self.options.only for name in ["fill", *self.selected(names)]]

    def phase(self, system: str, name: str, *arguments: Store) -> bool:
        """Whether the phase succeeded. Only the shared phases can be repeated on the same store."""
        label = f"large/{system}/{name}"
        attempt = functools.partial(pods.attempt, label, functools.partial(getattr(self, f"measure_{name}"), *arguments))
        turn = functools.partial(turns.observed, arguments[0].system if arguments else self.cluster, attempt)
        [measured] = turns.alternate({label: turn}, 1, self.options.retries if name in SHARED_PHASES else 0)[label]
        self.keep(label, measured)
        return "error" not in measured

    def measure_fill(self, store: Store) -> Measurement:
        """One conditional create per request. The bytes include the flushes and compactions that follow."""
        before = machine.written_bytes(store.system)
        measured = store.run("fill", batch_size=1, clients=64)
        machine.settle(store.system)
        written = machine.written_bytes(store.system) - before
        return {"creates_per_s": store.count / measured["duration_s"], "kib_per_create": written / store.count / NODES / 1024,
                "disk_mib": machine.disk_bytes(store.system) / MEBIBYTE}

    def measure_page(self, store: Store) -> Measurement:
        """Each request follows a write, so that no server can reuse the count of an unchanged store."""
        def median_ms(operation: str, page_keys: int) -> float:
            samples = []
            for endpoint in 3 * store.system.endpoints:
                store.run("update")
                samples.append(latency_ms(store.run(operation, endpoint, page_size=page_keys), "max"))
            return statistics.median(samples)

        return {"first_key_ms": median_ms("first-page", 1), "first_page_ms": median_ms("first-page", pods.PAGE_KEYS),
                "count_ms": median_ms("count", 1)}

    def measure_list(self, store: Store) -> Measurement:
        return {"seconds": store.list_s()}

    def measure_update(self, store: Store) -> Measurement:
        measured = store.run("update", clients=64, watches=3, duration=self.load_s)
        machine.settle(store.system)
        return {"updates_per_s": measured["requests"] / measured["duration_s"], "p99_ms": latency_ms(measured, "p99"),
                "rss_mib_max": max(map(machine.peak_rss_bytes, store.system.pids())) / MEBIBYTE}

    def measure_overload(self) -> Measurement:
        """The two states alternate and the medians are reported, because a flush or compaction dominates the p99 of a run."""
        def writes() -> Measurement:
            with self.store.background("update", rate=WRITES_PER_S, clients=3) as measured:
                time.sleep(self.load_s / 5)
            return measured

        def median_p99_ms(turns: list[Measurement]) -> float:
            return statistics.median(latency_ms(turn, "p99") for turn in turns)

        alone, beside, lists = [], [], []
        for _ in range(OVERLOAD_TURNS):
            alone.append(writes())
            with self.store.background("list", clients=LISTERS) as listed:
                beside.append(writes())
            lists.append(listed)
        return {"p99_ms_alone": median_p99_ms(alone), "p99_ms": median_p99_ms(beside),
                "failed_writes": sum(turn["errors"] for turn in alone + beside),
                "failed_lists": sum(turn["errors"] for turn in lists),
                "listed_keys_per_s": statistics.median(turn["keys"] / turn["duration_s"] for turn in lists)}

    def measure_age(self) -> Measurement:
        """The three directories share a vnode. The live key of the aged one sorts after its deleted keys."""
        aged, busy, new = (Store(self.binary, self.cluster, 1, f"{pods.PREFIX}/queues/{name}", 16)
                           for name in ("aged", "busy", "new"))
        deleted = round(DELETED_KEYS * self.scale)
        aged.run("churn", keys=deleted, batch_size=pods.BATCH_KEYS, clients=6)
        live = int("9" * 9)
        for directory in (aged, new):
            directory.run("fill", first_key=live, keys=live + 1)
        busy.fill()

        def compare(state: str) -> Measurement:
            turns = [(aged.median_ms("list", 0.2), new.median_ms("list", 0.2)) for _ in range(3)]
            aged_ms, new_ms = map(statistics.median, zip(*turns, strict=True))
            return {f"{state}_ms": aged_ms, f"{state}_ms_new": new_ms}

        def compare_idle_and_busy(state: str) -> Measurement:
            machine.settle(self.cluster)
            idle = compare(state)
            with busy.background("update", rate=WRITES_PER_S, clients=3):
                return idle | compare(f"{state}_busy")

        measured = compare_idle_and_busy("uncompacted")
        self.discard_history()
        return measured | compare_idle_and_busy("compacted")

    def discard_history(self) -> None:
        """Compacts once. A transfer is credited with the current values only, so it must not copy earlier phases' history."""
        if not self.is_compacted:
            # The compaction must find something to remove, whichever phases have run.
            self.store.run("update", duration="100ms")
            self.store.run("update")
            self.cluster.compact_and_wait()
            self.is_compacted = True
        machine.settle(self.cluster)

    def measure_move(self) -> Measurement:
        self.discard_history()
        return pods.move(self.cluster, self.store)

    def measure_backup(self) -> Measurement:
        self.discard_history()
        return pods.backup(self.cluster, self.store, self.backups)

    def measure_rebuild(self) -> Measurement:
        """A follower's replica of the pods' group is rebuilt on a new node."""
        self.discard_history()
        node, _ = self.cluster.join(*self.cluster.settings)
        home = pods.home(self.cluster)
        arguments = ("group", "move-replica", home["group"], "--from", home["leader"] % NODES + 1, "--to", node, "--wait")
        return self.store.beside_writes(lambda: self.cluster.command(*arguments))

    @contextlib.contextmanager
    def new_cluster(self, name: str) -> Iterator[Cluster]:
        cluster = Cluster(name, self.directory, self.binary, self.options.set)
        try:
            with cluster:
                yield cluster
        finally:
            shutil.rmtree(cluster.directory, ignore_errors=True)

    def measure_restore(self) -> Measurement:
        with self.new_cluster("restored") as cluster:
            store = dataclasses.replace(self.store, system=cluster)
            measured = store.timed(lambda: cluster.command("restore", self.backups))
            store.list_s()
            return measured

    def measure_reclaim(self) -> Measurement:
        """Overwrites 100 keys with incompressible values, then compacts during small concurrent writes."""
        with self.new_cluster("reclaim") as cluster:
            small = Store(self.binary, cluster, 100, value_bytes=256)
            small.fill()
            empty, overwritten = machine.disk_bytes(cluster), 0
            while overwritten < OVERWRITTEN_BYTES * self.scale:
                overwritten += self.overwrite(cluster)
            machine.settle(cluster)
            full = machine.disk_bytes(cluster)
            with small.background("update", rate=pods.BACKGROUND_WRITES_PER_S, clients=3) as writes:
                deadline = time.monotonic() + RECLAIM_S * self.scale
                cluster.compact()
                time.sleep(max(0, deadline - time.monotonic()))
                remaining = machine.disk_bytes(cluster)
        return {"grown_mib": (full - empty) / MEBIBYTE, "returned_mib": (full - remaining) / MEBIBYTE,
                "slowest_write_ms": latency_ms(writes, "max"), "failed_writes": writes["errors"]}

    def overwrite(self, cluster: Cluster) -> int:
        """Overwrites keys for a second, and returns the number of bytes written."""
        measured = load.run(self.binary, cluster.endpoints, "put", "--target", "etcd-grpc", "--keys", 100, "--directories", 1,
                            "--value-size", pods.POD_BYTES, "--clients", 32, "--skip-preload", "--warmup", 0, "--duration", 1,
                            timeout_s=300)
        return int(measured["operations"]) * pods.POD_BYTES
