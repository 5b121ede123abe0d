#!/usr/bin/env python3
"""Measures transactions on two of eight keys, each in its own directory, on etcd and on Caucus with and without colocation.

Each number of clients gets new clusters, which receive the load in turns. The first turn is reported separately, because it
precedes the colocation. The other figures are medians of the later turns.
"""

import argparse
import contextlib
import json
import pathlib
import signal
import statistics
import subprocess
import sys
import tempfile
from typing import Any

sys.dont_write_bytecode = True

import machine  # noqa: E402 - dont_write_bytecode must be set first
import programs  # noqa: E402 - dont_write_bytecode must be set first
import report  # noqa: E402 - dont_write_bytecode must be set first
from cluster import Cluster  # noqa: E402 - dont_write_bytecode must be set first
from systems import Etcd, Failed, System  # noqa: E402 - dont_write_bytecode must be set first

KEYS = 8
COMMAND_TIMEOUT_S = 120


def turn(options: argparse.Namespace, system: System, clients: int) -> Any:
    command = [options.caucus, "bench", "txn2", "--target", "etcd-grpc", "--endpoints", ",".join(system.endpoints),
               "-o", "json", "--keys", KEYS, "--clients", clients, "--duration", f"{options.seconds}s", "--warmup", "0s"]
    done = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True,
                          timeout=COMMAND_TIMEOUT_S + options.seconds, check=False)
    if not done.stdout:
        raise Failed(f"the load on {system.name} failed: {done.stderr.strip()[-500:]}")
    return json.loads(done.stdout)


def measure(options: argparse.Namespace, folder: pathlib.Path, clients: int) -> list[list[str]]:
    """Returns one row per system."""
    systems = [Etcd("etcd", folder, programs.etcd()), Cluster("caucus", folder, options.caucus, ["balance.auto=true"]),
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


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("caucus", type=pathlib.Path, help="the binary")
    parser.add_argument("--clients", type=int, nargs="+", default=[16, 256, 1024], help="[16 256 1024]")
    parser.add_argument("--seconds", type=int, default=6, help="the duration of a turn [6]")
    parser.add_argument("--rounds", type=int, default=3, help="the number of turns after the first [3]")
    parser.add_argument("--data-dir", type=pathlib.Path, default=programs.ROOT / "target/bench", help="a directory on a disk")
    options = parser.parse_args()
    if min(options.seconds, options.rounds, *options.clients) < 1:
        parser.error("--clients, --seconds and --rounds must be at least 1")
    options.caucus = options.caucus.resolve()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    rows = [["clients", "system", "first turn, txn/s", "txn/s", "ratio", "p99, ms", "errors"]]
    try:
        options.data_dir.mkdir(parents=True, exist_ok=True)
        for clients in options.clients:
            with tempfile.TemporaryDirectory(prefix="contention-", dir=options.data_dir.resolve()) as folder:
                rows += measure(options, pathlib.Path(folder), clients)
    except (Failed, programs.Missing, subprocess.SubprocessError, OSError) as error:
        print(f"contention: {error}", file=sys.stderr)
        return 1
    print(report.plain(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
