"""Measures saturated HTTP puts with and without idempotency keys, and through the Rust and Python clients.

Three nodes have default settings, and 256 clients overwrite 10,000 keys with values of 256 bytes. The rows of a part take
turns, and each figure is the median of the rounds.

baseline  puts without idempotency keys must reach 0.95 of the throughput of --baseline
fresh     puts with idempotency keys must reach 0.8 of the throughput without them
clients   puts through one instance of each client library
stored    like fresh, after the cluster has stored --records idempotency records
"""

import argparse
import functools
import json
import statistics
import time

from bench import load, publish, python_client, turns
from bench.competitors import DEFAULT_SETTINGS
from bench.figures import Figure, figure_table
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import Failed

CLIENTS = 256
WARMUP_S = 1
FILL_TURN_S = 10
MARGIN_S = 120
KEYED = "--idempotency-keys"


class Puts:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        # A lower bound, which omits the warm-ups and the Python client.
        self.records = 0
        self.table = [["puts", "ops/s", "range of the rounds", "p99, ms", "server CPU per put, µs", "other CPU, cores"]]

    def load(self, cluster: Cluster, seconds: int, *arguments: object) -> Measurement:
        measured = load.run(self.options.caucus, cluster.endpoints, "put", "--pids", ",".join(map(str, cluster.pids())),
                            "--duration", seconds, *arguments, timeout_s=seconds + MARGIN_S)
        if measured["first_error"]:
            raise Failed(f"a put to {cluster.name} failed: {measured['first_error']}")
        self.records += measured["requests"] * measured["idempotency_keys"]
        return measured

    def preload(self, cluster: Cluster) -> None:
        self.load(cluster, 1, "--warmup", 0)

    def turn(self, cluster: Cluster, *arguments: object) -> tuple[Cluster, turns.Turn]:
        return cluster, lambda: self.load(cluster, self.options.duration, "--clients", CLIENTS, "--warmup", WARMUP_S,
                                          "--skip-preload", *arguments)

    def python(self, cluster: Cluster) -> Measurement:
        seconds = self.options.duration
        with python_client.started(cluster.endpoints, "puts", CLIENTS, WARMUP_S, seconds) as driver:
            assert driver.stdout
            driver.stdout.readline()
            before = machine.total_cpu_seconds(cluster)
            time.sleep(seconds)
            cpu_s, output = machine.total_cpu_seconds(cluster) - before, driver.stdout.read()
            if driver.wait():
                raise Failed(f"the Python client exited with {driver.returncode}")
        measured: Measurement = json.loads(output)
        return measured | {"servers": {"cpu_us_per_operation": 1e6 * cpu_s / (seconds * measured["operations_per_s"])}}

    def alternate(self, rows: dict[str, tuple[Cluster, turns.Turn]]) -> list[float]:
        """Adds the rows to the table, and returns their throughputs."""
        def drained(cluster: Cluster, turn: turns.Turn) -> Measurement:
            measured = turns.observed(cluster, turn)
            turns.drain(cluster)
            return measured

        medians, steps = [], {label: functools.partial(drained, *row) for label, row in rows.items()}
        for label, rounds in turns.alternate(steps, self.options.rounds, self.options.retries).items():
            rates = [turn["operations_per_s"] for turn in rounds]
            p99_us = statistics.median(turn["latency_us"]["p99"] for turn in rounds)
            cpu_us = statistics.median(turn["servers"]["cpu_us_per_operation"] for turn in rounds)
            medians.append(statistics.median(rates))
            self.table.append([label, f"{medians[-1]:,.0f}", f"{min(rates):,.0f} to {max(rates):,.0f}", f"{p99_us / 1000:.0f}",
                               f"{cpu_us:.0f}", f"{turns.disturbance(*rounds):.2f}"])
            note(f"{label}: {medians[-1]:,.0f}/s, {cpu_us:.0f} µs of server CPU per put")
        return medians

    def baseline(self, cluster: Cluster, older: Cluster) -> Figure:
        self.preload(older)
        old, new = self.alternate({"unkeyed, older binary": self.turn(older), "unkeyed, this binary": self.turn(cluster)})
        return Figure("unkeyed puts, and those of the older binary", "/s", new, "≥ 0.95", True, old)

    def keyed(self, cluster: Cluster, state: str) -> Figure:
        unkeyed, keyed = self.alternate({f"unkeyed, {state}": self.turn(cluster), f"keyed, {state}": self.turn(cluster, KEYED)})
        return Figure(f"keyed puts, and unkeyed ones, {state}", "/s", keyed, "≥ 0.8", True, unkeyed)

    def clients(self, cluster: Cluster) -> None:
        self.alternate({"Rust client": self.turn(cluster, "--target", "rust-client", "--connections", 1),
                        "Python client": (cluster, lambda: self.python(cluster))})

    def fill(self, cluster: Cluster) -> None:
        """Hints, small values and many clients shorten the fill."""
        while self.records < self.options.records:
            measured = self.load(cluster, FILL_TURN_S, KEYED, "--hints", "--value-size", 8, "--clients", 4 * CLIENTS,
                                 "--warmup", 0, "--skip-preload")
            note(f"{self.records:,} records; filling at {measured['operations_per_s']:,.0f}/s")
        machine.settle(cluster)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--parts", ("fresh", "clients", "stored"))
    parser.add_argument("--baseline", type=cli.executable, metavar="OLD", help="an older binary; adds the part baseline")
    parser.add_argument("--records", type=cli.positive, default=3_000_000, help="records in the part stored [%(default)s]")
    parser.add_argument("--rounds", type=cli.positive, default=5, help="turns per row [5]")
    parser.add_argument("--retries", type=int, default=1, help="additional turns per row that replace disturbed ones [1]")
    parser.add_argument("--duration", type=cli.positive, default=3, help="seconds measured in each turn [3]")
    cli.add_settings(parser, "the nodes")


def run(options: argparse.Namespace) -> int:
    puts, figures, settings = Puts(options), [], [*DEFAULT_SETTINGS, *options.set]
    with cli.scratch(options) as directory, Cluster("current", directory, options.caucus, settings) as cluster:
        try:
            puts.preload(cluster)
            if options.baseline:
                with Cluster("baseline", directory, options.baseline, settings) as older:
                    figures.append(puts.baseline(cluster, older))
            if "fresh" in options.parts:
                figures.append(puts.keyed(cluster, "new cluster"))
            if "clients" in options.parts:
                puts.clients(cluster)
            if "stored" in options.parts:
                puts.fill(cluster)
                figures.append(puts.keyed(cluster, f"{options.records:,} stored records"))
        finally:
            print(f"The figures come from {publish.build(options.caucus)}.", report.markdown(puts.table),
                  report.plain(figure_table(figures)), sep="\n\n")
    return int(any(figure.is_unmet() for figure in figures))
