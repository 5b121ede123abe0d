"""Measures transactions on two directories of 32 keys for ten minutes, beside writes to a third, hot directory.

Caucus has default settings, and must keep the two directories in one group while it splits the third. etcd and Caucus receive
the load in turns. The target is etcd's rate of transactions in every minute after the first, which includes the colocation.
"""

import argparse
import statistics
import time

from bench import binaries, load
from bench.competitors import Etcd
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster
from lib.pyharness.system import System

TURN_S = 6
MARGIN_S = 120
HOT_WRITES_PER_S = 1500
HOT = "/hot"


def turn(options: argparse.Namespace, system: System) -> float:
    """Returns the rate of the transactions."""
    common = ["--target", "etcd-grpc", "--duration", f"{TURN_S}s", "--warmup", "0s"]
    hot = ["--key-prefix", HOT, "--directories", 1, "--keys", 2000, "--rate", HOT_WRITES_PER_S, "--skip-preload"]
    with load.started(options.caucus, system.endpoints, "put", *common, *hot) as writes:
        measured = load.run(options.caucus, system.endpoints, "txn2", *common, "--directories", 2, "--keys", 64,
                            "--clients", 64, timeout_s=MARGIN_S, check=False)
        load.result(writes, MARGIN_S, check=False)
    return float(measured["operations_per_s"])


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--minutes", type=cli.positive, default=10, help="the duration [10]")


def run(options: argparse.Namespace) -> int:
    rows, ratios = [["minute", "etcd, txn/s", "Caucus, txn/s", "ratio", "split directories"]], []
    split: list[str] = []
    with cli.scratch(options) as folder:
        caucus = Cluster("caucus", folder, options.caucus, ["balance.auto=true"])
        with Etcd("etcd", folder, binaries.etcd()) as etcd, caucus:
            for minute in range(1, options.minutes + 1):
                end, turns = time.monotonic() + 60, []
                while time.monotonic() + TURN_S < end:
                    turns.append((turn(options, etcd), turn(options, caucus)))
                baseline, rate = (statistics.mean(rates) for rates in zip(*turns, strict=True))
                split = [it["prefix"] for it in caucus.request("/v1/splits")["directories"]]
                ratios.append(rate / baseline)
                rows.append([str(minute), f"{baseline:,.0f}", f"{rate:,.0f}", f"{ratios[-1]:.2f} ×", " ".join(split)])
                machine.note(" ".join(rows[-1]))
    print(report.plain(rows))
    is_only_hot_split = len(split) == 1 and split[0].startswith(HOT)
    return int(any(ratio < 1 for ratio in ratios[1:]) or not is_only_hot_split)
