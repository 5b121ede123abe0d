#!/usr/bin/env python3
"""Measures the effect of rebalancing on clients.

    tests/bench/elastic CAUCUS [MIB]

CAUCUS is the binary. Three nodes with three groups run on loopback and store MIB (256) MiB of values. While 64 clients
overwrite other keys at half their peak rate, groups and a node are added and removed again. For each operation the script
reports its duration, the data moved between groups, the clients' results (`caucus bench`) and how long vnodes were frozen. It
also reports the peak write throughput with 4 groups and with 12.
"""

import argparse
import json
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable
from typing import Any

sys.dont_write_bytecode = True

import systems  # noqa: E402 - dont_write_bytecode must be set first

CLIENTS = 64
VALUE_BYTES = 16 << 10
MIB = 1 << 20
QUIET_S = 8
LIMIT_S = 600


class Cluster(systems.Caucus):
    """Three nodes, and a fourth that joins later."""

    def join(self) -> None:
        port = systems.free_port_row(2)
        seed = f"{systems.HOST}:{int(self.endpoints[0].rsplit(':', 1)[1]) + 1}"
        log = self.spawn("joined", [
            str(self.binary), "join", "--seed", seed, "--data-dir", str(self.directory / "joined"),
            "--listen-client", f"{systems.HOST}:{port}", "--listen-peer", f"{systems.HOST}:{port + 1}",
            "--set", "cluster.name=dev"])
        self.wait_until(lambda: systems.fetch(f"http://{systems.HOST}:{port}/readyz"), log)
        self.endpoints.append(f"{systems.HOST}:{port}")

    def urls(self) -> str:
        return ",".join(f"http://{endpoint}" for endpoint in self.endpoints)

    def operate(self, *words: str) -> Any:
        command = [str(self.binary), *words, "--endpoints", self.urls(), "-o", "json"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
        if done.returncode:
            raise systems.Failed(f"{' '.join(words)}: {done.stderr}")
        # Some commands print more than one JSON document.
        return json.JSONDecoder().raw_decode(done.stdout)[0]

    def load(self, *options: str) -> Any:
        """Runs clients that overwrite keys, and returns their report."""
        return self.operate("bench", "put", "--clients", str(CLIENTS), *options)

    def metrics(self, name: str) -> float:
        """The sum of a metric over all nodes."""
        found = 0.0
        for endpoint in self.endpoints:
            text = systems.fetch(f"http://{endpoint}/metrics")
            found += sum(float(value) for value in re.findall(rf"^{re.escape(name)} (\S+)$", text, re.MULTILINE))
        return found

    def remove_groups(self, groups: Iterable[int]) -> None:
        for group in groups:
            self.operate("group", "remove", str(group))

    def is_even(self) -> bool:
        """Whether no moves remain, and no group or node is waiting for its first share."""
        with urllib.request.urlopen(f"http://{self.endpoints[0]}/v1/rebalance/plan", timeout=10) as answer:
            plan = json.load(answer)
        now = self.operate("rebalance")
        is_waiting = any(group["vnodes"] == 0 for group in now["groups"])
        return not (now["moves"] or now["planned"] or plan["replicas"] or is_waiting)


class Load(threading.Thread):
    """Clients that overwrite keys at a fixed rate, in windows of a few seconds, until they are stopped."""

    def __init__(self, cluster: Cluster, rate: int) -> None:
        super().__init__()
        self.cluster = cluster
        self.rate = rate
        self.windows: list[dict[str, Any]] = []
        self.over = threading.Event()

    def run(self) -> None:
        while not self.windows or not self.over.is_set():
            self.windows.append(self.cluster.load(
                "--rate", str(self.rate), "--duration", "4s", "--warmup", "0s", "--skip-preload"))

    def stop(self) -> None:
        self.over.set()
        self.join()

    def kept(self) -> float:
        """Returns the achieved fraction of the requested rate."""
        return float(statistics.mean(window["requests_per_s"] for window in self.windows)) / self.rate


def still(cluster: Cluster, before: dict[str, float]) -> str:
    """Returns the histogram bound of the p99 freeze duration of the moves since `before`."""
    name = "caucus_shard_move_still_seconds"
    text = "\n".join(systems.fetch(f"http://{endpoint}/metrics") for endpoint in cluster.endpoints)
    counts: dict[str, float] = {}
    for bound, count in re.findall(rf'^{name}_bucket{{le="([^"]+)"}} (\S+)$', text, re.MULTILINE):
        counts[bound] = counts.get(bound, 0) + float(count)
    moved = {bound: count - before.get(bound, 0) for bound, count in counts.items()}
    before.update(counts)
    enough = [bound for bound, count in moved.items() if moved["+Inf"] and count >= 0.99 * moved["+Inf"]]
    return f"≤ {float(enough[0]) * 1000:.0f} ms" if enough else "-"


def measure(cluster: Cluster, what: str, rate: int, before: dict[str, float], operation: Callable[[], object]) -> None:
    """Runs an operation under load, and prints a table row."""
    moved = cluster.metrics("caucus_shard_moved_bytes_total")
    load = Load(cluster, rate)
    load.start()
    begun = time.monotonic()
    try:
        operation()
        while not cluster.is_even():
            time.sleep(0.5)
    finally:
        took = time.monotonic() - begun
        load.stop()
    moved = (cluster.metrics("caucus_shard_moved_bytes_total") - moved) / MIB
    errors = sum(window["errors"] for window in load.windows)
    slowest = statistics.median(window["latency_us"]["p99"] for window in load.windows) / 1000
    longest = max(window["latency_us"]["max"] for window in load.windows) / 1000
    print(f"| {what} | {took:.0f} s | {moved:.0f} MiB | {load.kept():.2f} × | {errors} | {slowest:.0f} ms | {longest:.0f} ms "
          f"| {still(cluster, before)} |", flush=True)


def peak(cluster: Cluster) -> float:
    """Returns the write throughput without a rate limit."""
    return float(cluster.load("--duration", f"{QUIET_S}s", "--skip-preload")["requests_per_s"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("caucus", type=pathlib.Path)
    parser.add_argument("mib", type=int, nargs="?", default=256)
    args = parser.parse_args()
    with (tempfile.TemporaryDirectory() as directory,
          Cluster(args.caucus.resolve(), systems.NODES, pathlib.Path(directory)) as cluster):
        values = args.mib * MIB // VALUE_BYTES
        cluster.load("--duration", "1s", "--keys", str(values), "--value-size", str(VALUE_BYTES), "--key-prefix", "/data")
        cluster.load("--duration", "1s")
        rate = round(peak(cluster) / 2)
        print(f"{rate} puts per second from {CLIENTS} clients\n")
        print("| | takes | moves | puts | errors | p99 | longest put | vnodes stood still |\n|---|---|---|---|---|---|---|---|")
        before: dict[str, float] = {}
        measure(cluster, "nothing", rate, before, lambda: time.sleep(QUIET_S))
        measure(cluster, "a fourth group", rate, before, lambda: cluster.operate("group", "add"))
        measure(cluster, "a fourth node", rate, before, cluster.join)
        measure(cluster, "a node is drained", rate, before, lambda: cluster.operate("node", "drain", "3", "--wait"))
        # A control run, in case the machine itself has become slower.
        measure(cluster, "nothing", rate, before, lambda: time.sleep(QUIET_S))
        four = peak(cluster)
        measure(cluster, "eight groups more", rate, before, lambda: cluster.operate("group", "add", "--count", "8"))
        twelve = peak(cluster)
        measure(cluster, "eight groups are removed", rate, before, lambda: cluster.remove_groups(range(5, 13)))
        again = peak(cluster)
        print(f"\npeak puts per second: {four:.0f} in 4 groups, {twelve:.0f} in 12, {again:.0f} in 4 again")


if __name__ == "__main__":
    main()
