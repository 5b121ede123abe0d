"""The state of a comparison: its systems, single measurements and their results."""

import argparse
import contextlib
import dataclasses
import functools
import json
import os
import pathlib
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

from bench import binaries, load, publish, turns
from bench.competitors import DEFAULT_SETTINGS, ONE_GROUP_SETTINGS, Etcd, Zookeeper
from bench.figures import Results
from lib.pyharness import machine, programs
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import Failed, System

# The time that a workload may take beyond its duration: one workload first grants 100,000 leases.
BENCH_MARGIN_S = 300
SETTLE_S = 2
# The time that contending clients need to form a queue.
QUEUE_S = 5
# The systems that serve etcd's gRPC API.
GRPC_SYSTEMS = ["etcd", "caucus", "one-group"]


@dataclasses.dataclass
class Contender:
    """A system with one protocol, and the workloads to measure on it."""

    system: System
    label: str
    target: str
    workloads: Sequence[str]

    def endpoints(self) -> list[str]:
        if isinstance(self.system, Cluster) and self.target == "zookeeper":
            return self.system.listeners["zookeeper"]
        return self.system.endpoints


class Comparison:
    """One run: the measurements in the order in which they were made."""

    def __init__(self, options: argparse.Namespace, directory: pathlib.Path) -> None:
        self.options = options
        self.directory = directory
        self.binary: pathlib.Path = options.caucus or binaries.caucus().resolve()
        self.programs: dict[str, pathlib.Path] = {"caucus": self.binary}
        build = publish.build(self.binary)
        if options.write and not options.new_build:
            publish.require_same_build(build)
        wanted = {} if options.parts == ["baseline"] else {"etcd": binaries.etcd}
        if "protocols" in options.parts:
            wanted["zookeeper"] = binaries.zookeeper
            if not options.untuned:
                wanted["debian-etcd"] = binaries.debian_etcd
        for name, program in wanted.items():
            if name.removeprefix("debian-") in options.only:
                self.find(name, program)
        self.method = {
            "build": build, "clients": options.clients, "keys": options.keys, "value_bytes": options.value_size,
            "duration_s": options.duration, "warmup_s": options.warmup, "rounds": options.rounds,
            "grpc_connections": options.grpc_connections, "list_clients": options.list_clients, "idle_s": options.idle,
            "jit_warmup_s": options.jit_warmup, "pods": options.pods, "settings": options.set,
            "baseline": options.baseline and publish.sha256(options.baseline)}
        versions = {name: binaries.version(name) for name in self.programs if name != "caucus"}
        self.description = machine.hardware(directory, versions) | self.method
        self.programs["one-group"] = self.binary
        if options.baseline:
            self.programs["baseline"] = options.baseline
        earlier = options.json if options.resume and options.json.exists() else options.known
        self.results: Results = self.read(earlier) if earlier else {}

    def read(self, file: pathlib.Path) -> Results:
        """Returns the results of an earlier run. A mixture of builds loses its `build`, so that no later run publishes it."""
        saved = json.loads(file.read_text())
        changed = [name for name, value in self.method.items() if saved["run"].get(name) != value]
        if changed and self.options.resume:
            raise Failed(f"cannot resume {file}, which differs in: {', '.join(changed)}; choose another --json")
        if "build" in changed:
            if self.options.write:
                raise Failed(f"--write does not mix builds: {file} has results of another binary or processor; omit --known")
            self.description["build"] = None
        self.description["versions"] = saved["run"]["versions"] | self.description["versions"]
        return dict(saved["results"])

    def is_done(self, *labels: str) -> bool:
        """Whether a resumed run can skip the step with these results."""
        return self.options.resume and all(
            label in self.results and "error" not in self.results[label]
            and not (self.options.retries and turns.is_replaceable(self.results[label])) for label in labels)

    def find(self, name: str, program: Callable[[], pathlib.Path]) -> None:
        """Locates a program. A smoke test skips an unavailable one; a full comparison fails."""
        try:
            self.programs[name] = program()
        except programs.Missing as missing:
            if not self.options.check:
                raise
            note(f"SKIPPED: {missing}")

    def grpc_systems(self, part: str, *settings: str) -> list[System]:
        """Returns the selected ones of `GRPC_SYSTEMS`, without starting them."""
        return [self.with_defaults(part, name, *settings) for name in GRPC_SYSTEMS
                if name in self.options.only and name in self.programs]

    def record(self, label: str, measured: Measurement) -> None:
        """Records a result, and saves it immediately."""
        self.results[label] = measured
        self.save()

    def save(self) -> None:
        """Writes the results as JSON. An interruption leaves the previous file intact."""
        found = {"run": self.description, "results": self.results}
        partial = pathlib.Path(f"{self.options.json}.partial")
        partial.write_text(json.dumps(found, indent=1) + "\n", "utf-8")
        partial.replace(self.options.json)

    def caucus(self, name: str, *settings: str, binary: pathlib.Path | None = None) -> Cluster:
        """Returns a cluster with default settings and all listeners, without starting it."""
        return Cluster(name, self.directory, binary or self.binary, [*DEFAULT_SETTINGS, *settings],
                       protocols=["zookeeper", "dns"])

    def with_defaults(self, part: str, name: str, *settings: str) -> System:
        """Returns one of `GRPC_SYSTEMS` or `baseline`, not yet started. Only etcd's quota and `settings` are not defaults."""
        folder = self.directory / part
        if name == "etcd":
            return Etcd(name, folder, self.programs[name], quota_bytes=Etcd.LARGE_QUOTA_BYTES)
        layout = ONE_GROUP_SETTINGS if name == "one-group" else DEFAULT_SETTINGS
        return Cluster(name, folder, self.programs[name], [*layout, *settings])

    @contextlib.contextmanager
    def started(self, system: System) -> Iterator[System]:
        """Runs a system with new nodes during a block."""
        note(f"starting {system.name}")
        os.sync()
        with system:
            yield system
        shutil.rmtree(system.directory)

    def take_turns(self, contenders: Sequence[Contender], workloads: Sequence[str], more: Sequence[str] = (),
                   suffix: str = "") -> None:
        """Runs the systems at once and loads them in turn, so that changes on the machine affect them equally."""
        options = self.options
        loaded: set[tuple[System, bool]] = set()
        warmed: dict[System, set[str]] = {contender.system: set() for contender in contenders}

        def turn(taker: Contender, workload: str) -> Measurement:
            system, warmup_s = taker.system, 0
            if isinstance(system, Zookeeper) and options.warmup and workload not in warmed[system]:
                # Later workloads share most of their code with the first.
                warmup_s = options.jit_warmup / (4 if warmed[system] else 1)
                warmed[system].add(workload)
            key_space = system, taker.target == "zookeeper"
            skip = ["--skip-preload"] if key_space in loaded else []
            # These workloads do not preload the keys that other workloads read.
            loaded.update([] if workload in ("lock", "publish") else [key_space])
            if warmup_s:
                note(f"warming up {system.name} for {warmup_s:g} s")
                self.one(taker, workload, [*more, *skip], warmup_min=warmup_s)
                turns.drain(system)
                return turn(taker, workload)
            measured = self.one(taker, workload, [*more, *skip])
            if not options.check:
                turns.drain(system)
            return measured

        steps = [{f"{taker.label}/{workload}{suffix}": functools.partial(turn, taker, workload)
                  for taker in contenders if workload in taker.workloads} for workload in workloads]
        if not (steps := [rows for rows in steps if rows and not self.is_done(*rows)]):
            return
        with contextlib.ExitStack() as running:
            for system in warmed:
                running.enter_context(self.started(system))
            time.sleep(SETTLE_S)
            for rows in steps:
                self.measure(rows, options.rounds)

    def measure(self, rows: Mapping[str, turns.Turn], rounds: int) -> None:
        """Measures and saves the rows of one step."""
        for label, measured in turns.alternate(rows, rounds, self.options.retries).items():
            self.keep(label, measured)
        self.save()

    def keep(self, label: str, rounds: list[Measurement]) -> None:
        """Keeps the round with the median throughput. With an even count, the slower of the middle two is kept."""
        rounds.sort(key=lambda one: one["operations_per_s"])
        chosen = rounds[(len(rounds) - 1) // 2]
        self.results[label] = chosen | {"other_cores": turns.disturbance(*rounds), "turns": rounds}
        latency = chosen["latency_us"]["p99"] / 1000
        note(f"{label}: {chosen['operations_per_s']:,.0f}/s, p99 {latency:.1f} ms, {chosen['errors']} errors")
        if chosen["first_error"]:
            note(f"  first error: {chosen['first_error']}")
        for figure, value in chosen["figures"].items():
            note(f"  {figure}: {value:,.1f}")

    def one(self, contender: Contender, workload: str, more: Sequence[str], clients: int | None = None,
            warmup_min: float = 0) -> Measurement:
        """Runs a workload once."""
        options, system = self.options, contender.system
        clients = clients or (options.list_clients if workload == "list" else options.clients)
        if contender.target == "etcd-grpc":
            more = ["--connections", str(options.grpc_connections), *more]
        # The client libraries send a key with each write. Batches accept none.
        if contender.target == "caucus" and workload in ("put", "lock", "publish"):
            more = ["--idempotency-keys", *more]
        if workload in ("batch", "publish"):
            more = ["--batch-size", "100", *more]
        if "--keys" not in more:
            more = ["--keys", str(options.keys), *more]
        if "--value-size" not in more:
            more = ["--value-size", str(options.value_size), *more]
        duration, warmup = options.duration, max(options.warmup, warmup_min)
        if workload == "waiters":
            duration, warmup = max(duration, QUEUE_S), max(warmup, QUEUE_S)
        measured = turns.observed(system, lambda: load.run(
            self.binary, contender.endpoints(), workload, "--target", contender.target,
            "--pids", ",".join(map(str, system.pids())), "--clients", clients, "--duration", f"{duration * 1000:.0f}ms",
            "--warmup", f"{warmup * 1000:.0f}ms", *more, timeout_s=duration + warmup + BENCH_MARGIN_S))
        if options.check and (measured["errors"] or not measured["operations"]):
            raise Failed(f"{contender.label}/{workload}: {measured['operations']} operations, {measured['errors']} errors, "
                         f"the first: {measured['first_error']}")
        return measured
