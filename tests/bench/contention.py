"""Measures transactions on eight hot keys, on etcd and on Caucus with and without colocation.

Each transaction writes two of the keys, and each key has its own directory.
Each number of clients gets new clusters, which receive the load in turns. The first turn is reported separately, because it
precedes the colocation. The other figures are medians of the later turns.
"""

import argparse
import contextlib
import pathlib
import statistics

from bench import binaries, load
from bench.competitors import Etcd
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import Measurement
from lib.pyharness.system import System

KEYS = 8
MARGIN_S = 120


def turn(options: argparse.Namespace, system: System, clients: int) -> Measurement:
    return load.run(options.caucus, system.endpoints, "txn2", "--target", "etcd-grpc", "--keys", KEYS, "--clients", clients,
                    "--duration", f"{options.seconds}s", "--warmup", "0s", timeout_s=MARGIN_S + options.seconds, check=False)


def measure(options: argparse.Namespace, folder: pathlib.Path, clients: int) -> list[list[str]]:
    """Returns one row per system."""
    systems = [Etcd("etcd", folder, binaries.etcd()), Cluster("caucus", folder, options.caucus, ["balance.auto=true"]),
               Cluster("caucus-without-colocation", folder, options.caucus)]
    with contextlib.ExitStack() as stack:
        for system in systems:
            stack.enter_context(system)
        rounds = [[turn(options, system, clients) for system in systems] for _ in range(1 + options.rounds)]
    baseline = statistics.median(turns[0]["operations_per_s"] for turns in rounds[1:])
    rows = []
    for system, (first, *later) in zip(systems, zip(*rounds, strict=True), strict=True):
        rate = statistics.median(run["operations_per_s"] for run in later)
        p99_ms = statistics.median(run["latency_us"]["p99"] for run in later) / 1000
        errors = sum(run["errors"] for run in (first, *later))
        rows.append([str(clients), system.name, f"{first['operations_per_s']:,.0f}", f"{rate:,.0f}", f"{rate / baseline:.2f} ×",
                     f"{p99_ms:,.0f}", str(errors)])
        machine.note(" ".join(rows[-1]))
    return rows


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--clients", type=cli.positive, nargs="+", default=[16, 256, 1024], help="[16 256 1024]")
    parser.add_argument("--seconds", type=cli.positive, default=6, help="the duration of a turn [6]")
    parser.add_argument("--rounds", type=cli.positive, default=3, help="the number of turns after the first [3]")


def run(options: argparse.Namespace) -> int:
    rows = [["clients", "system", "first turn, txn/s", "txn/s", "ratio", "p99, ms", "errors"]]
    for clients in options.clients:
        with cli.scratch(options) as folder:
            rows += measure(options, folder, clients)
    print(report.plain(rows))
    return 0
