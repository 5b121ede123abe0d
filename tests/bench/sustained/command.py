"""Sends writes with idempotency keys to one group for longer than their window, through leader changes and a vnode move.

Three nodes have default settings and a `node.memory_bytes` of 1 GiB. That setting is no hard limit, so the run checks the peak
RSS. Bursts of puts overwrite 10,000 keys of one pinned directory with values of 32 bytes. One put of each burst is repeated
later, at up to 99 % of the window, and must return its original revision. The Python client takes locks meanwhile.

No call may fail after its retries. Memory has levelled off if each node's median RSS grows by at most 10 % from the third
quarter of the run to the last. The run prints a line per minute, continues after failures, and keeps the nodes' logs.
"""

import argparse
import contextlib
import re
import shutil
import statistics
import time

from bench import python_client
from bench.figures import Figure, figure_table
from bench.sustained.activities import DIRECTORY, Activities
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import MEBIBYTE, note
from lib.pyharness.system import REQUEST_ERRORS, Failed, fetch

MEMORY_MIB = 1024
WINDOW_S = 3600
SAMPLES_PER_MINUTE = 12
# The move starts in minute 21 of 75.
MOVE_SHARE = 0.28
FAILURES = {"write": "failed writes", "retry": "failed sampled retries", "duplicate": "sampled retries that ran twice",
            "lock": "failed lock cycles", "node": "node exits", "driver": "errors of the driver"}


class Monitor:
    def __init__(self, activities: Activities) -> None:
        self.activities, self.cluster = activities, activities.cluster
        self.rss_mib: dict[int, list[int]] = {node: [] for node in self.cluster.nodes}
        self.peak_mib = self.writes = 0
        self.cpu_s, self.printed = machine.total_cpu_seconds(self.cluster), activities.begin

    def sample(self) -> None:
        for node, process in list(self.cluster.nodes.items()):
            if process.poll() is not None:
                self.activities.fail("node", f"node {node} exited with {process.returncode}; restarting it")
                self.cluster.end(process)
                self.cluster.launch(node)
            self.rss_mib[node].append(machine.rss_bytes(self.cluster.nodes[node].pid) // MEBIBYTE)
        self.peak_mib = max(self.peak_mib, self.cluster.rss_bytes_max() // MEBIBYTE)

    def records(self) -> str:
        """Lists the gauge of each group, from the replica that reports the most."""
        found: list[tuple[str, str]] = []
        for endpoint in self.cluster.endpoints:
            with contextlib.suppress(*REQUEST_ERRORS):
                page = fetch(f"http://{endpoint}/metrics")
                found += re.findall(r'\ncaucus_group_idempotency_records{.*group="(\d+)".*} (\S+)', page)
        highest = dict(sorted((int(group), float(value)) for group, value in found))
        return " ".join(f"{group}:{value:,.0f}" for group, value in highest.items()) or "-"

    def print_line(self, minute: int) -> None:
        run, now, cpu_s = self.activities, time.monotonic(), machine.total_cpu_seconds(self.cluster)
        writes, seconds = run.counts["write"], now - self.printed
        note(f"minute {minute}: {(writes - self.writes) / seconds:,.0f} writes/s to group {run.group} on node {run.leader}, "
             f"slowest {run.slowest_s:.1f} s, {run.writer.retries} retried; failures {dict(run.failures) or 0}; "
             f"{run.counts['lock']} locks; {run.counts['retry']} samples up to {run.oldest_retry_s:.0f} s; "
             f"RSS {'/'.join(str(own[-1]) for own in self.rss_mib.values())} MiB; {(cpu_s - self.cpu_s) / seconds:.2f} cores; "
             f"disk {machine.disk_bytes(self.cluster) // MEBIBYTE} MiB per node; records {self.records()}")
        self.writes, self.cpu_s, self.printed, run.slowest_s = writes, cpu_s, now, 0
        run.recent_failures.clear()

    def observe(self, minutes: int) -> None:
        for count in range(1, minutes * SAMPLES_PER_MINUTE + 1):
            self.activities.wait(self.activities.begin + count * 60 / SAMPLES_PER_MINUTE)
            try:
                self.sample()
                if count % SAMPLES_PER_MINUTE == 0:
                    self.print_line(count // SAMPLES_PER_MINUTE)
            except (Failed, OSError) as error:
                self.activities.fail("driver", error)

    def figures(self) -> list[Figure]:
        figures = [Figure("peak RSS of a node", "MiB", self.peak_mib, f"≤ {MEMORY_MIB}")]
        for node, samples in self.rss_mib.items():
            quarter = len(samples) // 4
            figures.append(Figure(f"RSS of node {node} in the last quarter, and in the third", "MiB",
                                  statistics.median(samples[-quarter:]), "≤ 1.1", True,
                                  statistics.median(samples[-2 * quarter:-quarter])))
        return figures


def figures_of(run: Activities, rate: int, leader_changes: int) -> list[Figure]:
    counts = run.counts
    return [Figure("writes, and their target", "/s", counts["write"] / (run.end - run.begin), "≥ 0.99", True, rate),
            *(Figure(what, "", run.failures[kind], "≤ 0") for kind, what in FAILURES.items()),
            Figure("retried attempts of writes", "", run.writer.retries),
            Figure("lock cycles", "", counts["lock"], "≥ 1"),
            Figure("sampled retries within the window", "", counts["retry"], "≥ 1"),
            Figure("age of the oldest, and the window", "s", run.oldest_retry_s, "≥ 0.98", True, run.window_s),
            Figure("later retries that ran again, and all", "", counts["expired key"], "", True, counts["late retry"]),
            Figure("leader changes", "", counts["leader change"], f"≥ {leader_changes}"),
            Figure("vnode moves", "", counts["move"], "≥ 1")]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--minutes", type=cli.positive, default=75, help="the duration of the load [75]")
    parser.add_argument("--rate", type=cli.positive, default=2000, help="writes per second [2000]")
    parser.add_argument("--leader-seconds", type=cli.positive, default=300, help="the time between leader changes [300]")
    parser.add_argument("--client-commit", default="HEAD", metavar="COMMIT", help="the version of the Python client [HEAD]")
    cli.add_settings(parser, "the nodes")


def exercise(cluster: Cluster, options: argparse.Namespace) -> list[Figure]:
    source, seconds = python_client.export(options.client_commit, cluster.directory.parent), 60 * options.minutes
    window_s = int(dict(setting.split("=", 1) for setting in options.set).get("idempotency.window_seconds", WINDOW_S))
    changes = range(options.leader_seconds, seconds, options.leader_seconds)
    # An automatic split would spread the load over all groups.
    cluster.command("pin", DIRECTORY)
    with python_client.started(cluster.endpoints, "locks", f"{DIRECTORY}counter", source=source) as driver:
        run = Activities(cluster, seconds, window_s)
        run.locate()
        note(f"the load has started: processes {cluster.pids()}, endpoints {','.join(cluster.endpoints)}, {cluster.directory}")
        threads = [run.spawn(run.write, options.rate), run.spawn(run.retry_samples), run.spawn(run.count_locks, driver),
                   run.spawn(run.follow_leader), run.spawn(run.change_leaders, changes),
                   run.spawn(run.move, MOVE_SHARE * seconds)]
        monitor = Monitor(run)
        monitor.observe(options.minutes)
        driver.terminate()
        for thread in threads:
            thread.join()
    return [*figures_of(run, options.rate, len(changes)), *monitor.figures()]


def run(options: argparse.Namespace) -> int:
    settings = ["balance.auto=true", f"node.memory_bytes={MEMORY_MIB * MEBIBYTE}", *options.set]
    with cli.scratch(options) as directory:
        # A build during the run must not replace the binary.
        binary = directory / "caucus"
        shutil.copy(options.caucus, binary)
        with Cluster("nodes", directory, binary, settings) as cluster:
            try:
                figures = exercise(cluster, options)
                print(report.plain(figure_table(figures)), flush=True)
            finally:
                for log in cluster.directory.glob("*.log"):
                    shutil.copy(log, options.data_dir / f"sustained-{log.name}")
    return int(any(figure.is_unmet() for figure in figures))
