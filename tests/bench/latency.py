#!/usr/bin/env python3
"""Measures the latency of a single client on Caucus and etcd, with a delay between their three nodes.

The client uses etcd's gRPC API through each node in turn. A figure is the mean over the three nodes.
Caucus runs twice: with its leaders spread over the nodes, and with a preferred zone of one node.
The exit code is 1 if a request fails.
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
from cluster import Cluster, ZonedCluster  # noqa: E402 - dont_write_bytecode must be set first
from delay import DelayedLinks  # noqa: E402 - dont_write_bytecode must be set first
from systems import Etcd, Failed, System  # noqa: E402 - dont_write_bytecode must be set first

WORKLOADS = ("get", "put", "lock", "txn2")
# Each key has its own directory, so the keys are spread over all groups.
KEYS = 300
COMMAND_TIMEOUT_S = 120


def bench(options: argparse.Namespace, endpoint: str, workload: str, *arguments: object) -> Any:
    command = [options.caucus, "bench", workload, "--target", "etcd-grpc", "--endpoints", endpoint, "-o", "json",
               "--keys", KEYS, "--directories", KEYS, *arguments]
    done = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True,
                          timeout=COMMAND_TIMEOUT_S + options.seconds, check=False)
    if done.returncode or json.loads(done.stdout)["errors"]:
        raise Failed(f"{workload} failed on {endpoint}: {(done.stderr or done.stdout).strip()[-500:]}")
    return json.loads(done.stdout)


def mean_ms(options: argparse.Namespace, system: System, workload: str) -> float:
    arguments = ["--clients", 1, "--duration", f"{options.seconds}s", "--warmup", "200ms", "--skip-preload"]
    runs = (bench(options, endpoint, workload, *arguments) for endpoint in system.endpoints)
    return statistics.mean(float(run["latency_us"]["mean"]) for run in runs) / 1000


def measure(options: argparse.Namespace, folder: pathlib.Path, round_trip_ms: float) -> list[list[str]]:
    """Returns one row per workload. All systems run at once, and receive the load in turns."""
    zoned = ZonedCluster("caucus-zoned", folder, options.caucus)
    systems = [Etcd("etcd", folder, programs.etcd()), Cluster("caucus", folder, options.caucus), zoned]
    with contextlib.ExitStack() as stack:
        links = stack.enter_context(DelayedLinks(round_trip_ms))
        for system in systems:
            system.advertise = links.proxy
            stack.enter_context(system)
            bench(options, system.endpoints[0], "put", "--clients", 64, "--duration", "200ms", "--warmup", "0s")
        rows = []
        for workload in options.workloads:
            etcd, *caucus = (mean_ms(options, system, workload) for system in systems)
            cells = [cell for ms in caucus for cell in (f"{ms:.1f}", f"{ms / etcd:.2f} ×")]
            rows.append([f"{round_trip_ms:g}", workload, f"{etcd:.1f}", *cells])
            machine.note(" ".join(rows[-1]))
        return rows


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("caucus", type=pathlib.Path, help="the binary")
    parser.add_argument("--delays", type=float, nargs="+", default=[2, 10], metavar="MS",
                        help="the round-trip times between nodes [2 10]")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=WORKLOADS, help="[all]")
    parser.add_argument("--seconds", type=int, default=2, help="the duration for each node and workload [2]")
    parser.add_argument("--data-dir", type=pathlib.Path, default=programs.ROOT / "target/bench", help="a directory on a disk")
    options = parser.parse_args()
    if options.seconds < 1 or not all(0 <= delay <= 100 for delay in options.delays):
        parser.error("--seconds must be at least 1, and --delays from 0 to 100")
    options.caucus = options.caucus.resolve()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    rows = [["round trip, ms", "workload", "etcd, ms", "Caucus, ms", "ratio", "with a preferred zone, ms", "ratio"]]
    try:
        options.data_dir.mkdir(parents=True, exist_ok=True)
        for delay in options.delays:
            with tempfile.TemporaryDirectory(prefix="latency-", dir=options.data_dir.resolve()) as folder:
                hardware = machine.hardware(pathlib.Path(folder), {name: programs.version(name) for name in ("caucus", "etcd")})
                machine.note(report.conditions(hardware))
                rows += measure(options, pathlib.Path(folder), delay)
    except (Failed, subprocess.SubprocessError, OSError) as error:
        print(f"latency: {error}", file=sys.stderr)
        return 1
    print(report.plain(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
