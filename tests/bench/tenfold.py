"""Measures Caucus with the pods of Kubernetes' largest cluster, then with ten times as many.

Each node has 2 GiB of memory. The results are also saved as tenfold.json in the data directory. The exit code is 1 if a bound
is missed or a phase fails.
"""

import argparse
import dataclasses
import functools
import json
import pathlib
import shutil

from bench import pods, publish
from bench.figures import Figure, Results, figure_table
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import MEBIBYTE, Measurement

PHASES = ["points", "list", "compaction", "backup", "restart", "move"]
GROWTH = 10
# Linear growth, plus 50% for noise and for data that no longer fits in the caches.
LINEAR = f"≤ {1.5 * GROWTH:g}"
MEMORY_BYTES = 2 << 30
POINT_S = 3
# The compaction discards one old version of this share of the pods.
OVERWRITTEN_SHARE = 0.1


@dataclasses.dataclass
class Phases:
    """The measurements at one size."""

    cluster: Cluster
    store: pods.Store

    def fill(self, present: int) -> Measurement:
        seconds = self.store.fill(present)["duration_s"]
        machine.settle(self.cluster, 120)
        return {"pods_per_s": (self.store.count - present) / seconds, "disk_mib": machine.disk_bytes(self.cluster) / MEBIBYTE}

    def points(self) -> Measurement:
        return {f"{operation}_ms": self.store.median_ms(operation, POINT_S) for operation in ("get", "update")}

    def list(self) -> Measurement:
        return {"seconds": self.store.list_s()}

    def compaction(self) -> Measurement:
        self.store.fill(round(self.store.count * (1 - OVERWRITTEN_SHARE)))
        # A compaction keeps what its own revision replaced.
        self.store.run("update")
        machine.settle(self.cluster, 120)
        return self.cluster.compact_and_wait()

    def backup(self) -> Measurement:
        place = self.cluster.directory.parent / "backup"
        try:
            return pods.backup(self.cluster, self.store, place)
        finally:
            shutil.rmtree(place, ignore_errors=True)

    def restart(self) -> Measurement:
        """Kills the leader of the pods' group while it has unflushed writes."""
        self.store.run("update", clients=16, duration=2)
        node = pods.home(self.cluster)["leader"]
        self.cluster.kill(node)
        return {"seconds": self.cluster.restart(node)}

    def move(self) -> Measurement:
        machine.settle(self.cluster)
        return pods.move(self.cluster, self.store)

    def memory(self) -> Measurement:
        return {"rss_mib_max": self.cluster.rss_bytes_max() / MEBIBYTE}


def measure(options: argparse.Namespace, directory: pathlib.Path) -> Results:
    results: Results = {}
    settings = [f"node.memory_bytes={MEMORY_BYTES}", *options.set]
    with Cluster("caucus", directory, options.caucus, settings) as cluster:
        for size, present, count in (("small", 0, options.pods), ("large", options.pods, GROWTH * options.pods)):
            phases = Phases(cluster, pods.Store(options.caucus, cluster, count))
            for name in ["fill", *(name for name in PHASES if name in options.phases), "memory"]:
                phase = functools.partial(phases.fill, present) if name == "fill" else getattr(phases, name)
                results[f"{size}/{name}"] = pods.attempt(f"{count:,} pods, {name}", phase)
                (options.data_dir / "tenfold.json").write_text(json.dumps(results, indent=1) + "\n", "utf-8")
                if "error" in results[f"{size}/fill"]:
                    return results
    return results


def figures(results: Results, phases: list[str]) -> list[Figure]:
    rows = [
        ("get, median", "points", "get_ms", "ms", "≤ 2", True),
        ("update, median", "points", "update_ms", "ms", "≤ 2", True),
        (f"all pods in pages of {pods.PAGE_KEYS}", "list", "seconds", "s", LINEAR, True),
        ("compaction, until the nodes are idle", "compaction", "seconds", "s", "", True),
        ("compaction, CPU time of all nodes", "compaction", "cpu_s", "s", LINEAR, True),
        ("backup", "backup", "seconds", "s", LINEAR, True),
        ("vnode move", "move", "seconds", "s", LINEAR, True),
        ("disk space of a node after the fill", "fill", "disk_mib", "MiB", "", True),
        ("restart of a killed node, until ready", "restart", "seconds", "s", "≤ 10", False),
        ("peak RSS of a node", "memory", "rss_mib_max", "MiB", f"≤ {MEMORY_BYTES // MEBIBYTE}", False)]
    return [Figure(what, unit, results.get(f"large/{phase}", {}).get(name), bound, is_ratio,
                   results.get(f"small/{phase}", {}).get(name))
            for what, phase, name, unit, bound, is_ratio in rows if phase in [*phases, "fill", "memory"]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--pods", type=int, default=150_000, help="the smaller size [150000]")
    cli.add_selection(parser, "--phases", PHASES)
    cli.add_settings(parser, "the nodes")
    parser.add_argument("--write", action="store_true", help="update docs/reference/benchmarks.md")


def run(options: argparse.Namespace) -> int:
    if options.pods < 10:
        raise cli.UsageError("--pods must be at least 10")
    build = publish.build(options.caucus)
    if options.write:
        publish.require_same_build(build)
    with cli.scratch(options) as directory:
        hardware = machine.hardware(directory, {}) | {"build": build}
        results = measure(options, directory)
    rows = figures(results, options.phases)
    table = figure_table(rows, f"{GROWTH * options.pods:,} pods", f"{options.pods:,} pods")
    print(report.plain(table))
    if options.write:
        figures_only = [row[:4] for row in table]
        publish.write(hardware, "tenfold", publish.settings(options.set), report.markdown(figures_only))
    return int(any(row.is_unmet() for row in rows))
