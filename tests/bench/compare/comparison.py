"""The state of a comparison: its systems, single measurements and their results."""

import argparse
import dataclasses
import json
import os
import pathlib
from collections.abc import Callable, Sequence

from bench import binaries, load
from bench.compare import tables
from bench.competitors import Etcd
from bench.figures import Results
from harness import machine, programs
from harness.cluster import Cluster, dev_settings
from harness.machine import Measurement, note
from harness.system import Failed, System

# The time that a workload may take beyond its duration: one workload first grants 100,000 leases.
BENCH_MARGIN_S = 300
SETTLE_S = 2
# The time that contending clients need to form a queue.
QUEUE_S = 5
# The server's defaults for the settings that `Cluster` changes.
DEFAULT_SETTINGS = ["balance.auto=true", "node.memory_bytes=0"]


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
        self.binary: pathlib.Path = options.caucus or binaries.caucus().resolve()
        self.programs: dict[str, pathlib.Path] = {"caucus": self.binary}
        self.results: Results = json.loads(options.known.read_text())["results"] if options.known else {}
        wanted = {} if options.parts == ["baseline"] else {"etcd": binaries.etcd}
        if "protocols" in options.parts:
            wanted["zookeeper"] = binaries.zookeeper
            if not (options.untuned or options.check):
                wanted["debian-etcd"] = binaries.debian_etcd
        for name, program in wanted.items():
            if name.removeprefix("debian-") in options.only:
                self.find(name, program)
        self.description = {
            **machine.hardware(directory, {name: binaries.version(name) for name in self.programs}),
            "clients": options.clients, "keys": options.keys, "value_bytes": options.value_size,
            "duration_s": options.duration, "warmup_s": options.warmup, "rounds": options.rounds,
            "grpc_connections": options.grpc_connections, "list_clients": options.list_clients}
        if options.baseline:
            self.programs["baseline"] = options.baseline

    def find(self, name: str, program: Callable[[], pathlib.Path]) -> None:
        """Locates a program. A smoke test skips an unavailable one; a full comparison fails."""
        try:
            self.programs[name] = program()
        except programs.Missing as missing:
            if not self.options.check:
                raise
            note(f"SKIPPED: {missing}")

    def pair(self, name: str, groups: int = 0, etcd_quota: int | None = None) -> list[tuple[System, str]]:
        """Returns etcd and Caucus, if selected, without starting them."""
        folder, pair = self.directory / name, list[tuple[System, str]]()
        if "etcd" in self.programs:
            pair.append((Etcd("etcd", folder, self.programs["etcd"], quota_bytes=etcd_quota), "etcd-grpc"))
        if "caucus" in self.options.only:
            pair.append((self.caucus(f"{name}/caucus", f"cluster.groups={groups}"), "caucus-grpc"))
        return pair

    def record(self, label: str, measured: Measurement) -> None:
        """Records a result of a long part, and saves it immediately."""
        self.results[label] = measured
        self.save()

    def save(self) -> None:
        """Writes the results as JSON."""
        found = {"run": self.description, "results": self.results}
        self.options.json.write_text(json.dumps(found, indent=1) + "\n", "utf-8")

    def caucus(self, name: str, *settings: str, binary: pathlib.Path | None = None) -> Cluster:
        """Returns a cluster with the settings and the listeners of `caucus dev`, without starting it."""
        return Cluster(name, self.directory, binary or self.binary, [*dev_settings(), *settings],
                       protocols=["zookeeper", "dns"])

    def with_defaults(self, part: str, name: str) -> System:
        """Returns `etcd`, `caucus` or `baseline` without starting it. Only etcd's quota and `--set` are not defaults."""
        folder = self.directory / part
        if name == "etcd":
            return Etcd(name, folder, self.programs[name], quota_bytes=Etcd.LARGE_QUOTA_BYTES)
        return Cluster(name, folder, self.programs[name], [*DEFAULT_SETTINGS, *self.options.set])

    def started(self, system: System) -> System:
        note(f"starting {system.name}")
        os.sync()
        return system

    def keep(self, label: str, rounds: list[Measurement]) -> None:
        """Keeps the round with the median throughput. With an even count, the slower of the middle two is kept."""
        rounds.sort(key=lambda one: one["operations_per_s"])
        chosen = rounds[(len(rounds) - 1) // 2]
        self.results[label] = chosen
        latency = chosen["latency_us"]["p99"] / 1000
        note(f"{label}: {chosen['operations_per_s']:,.0f}/s, p99 {latency:.1f} ms, {chosen['errors']} errors")
        if tables.disturbance(chosen) > tables.DISTURBED_CORES:
            note(f"  DISTURBED: other processes used {tables.disturbance(chosen):.2f} cores")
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
        if workload in ("batch", "publish"):
            more = ["--batch-size", "100", *more]
        if "--keys" not in more:
            more = ["--keys", str(options.keys), *more]
        if "--value-size" not in more:
            more = ["--value-size", str(options.value_size), *more]
        duration, warmup = options.duration, max(options.warmup, warmup_min)
        if workload == "waiters":
            duration, warmup = max(duration, QUEUE_S), max(warmup, QUEUE_S)
        measured = load.run(self.binary, contender.endpoints or system.endpoints, workload, "--target", contender.target,
                            "--pids", ",".join(map(str, system.pids())), "--clients", clients,
                            "--duration", f"{duration * 1000:.0f}ms", "--warmup", f"{warmup * 1000:.0f}ms", *more,
                            timeout_s=duration + warmup + BENCH_MARGIN_S)
        if options.check and (measured["errors"] or not measured["operations"]):
            raise Failed(f"{contender.label}/{workload}: {measured['operations']} operations, {measured['errors']} errors, "
                         f"the first: {measured['first_error']}")
        return measured
