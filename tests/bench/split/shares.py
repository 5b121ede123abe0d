"""The parts that measure how soon automatic splits spread a load."""

import argparse
import math
import subprocess
import time

from bench import load
from bench.split.probes import Probes
from bench.split.workload import DIRECTORY, KEYS, PRELOAD_TIMEOUT_S, WRITES_PER_S, Finding, bench, puts
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import note
from lib.pyharness.system import Failed, fetch

# The writes per second that one node causes in `caucus bench kubernetes`, up to 5,000 nodes.
WRITES_PER_KUBERNETES_NODE = 0.3
SATURATING_CLIENTS = 512

SHARE_MAX = 0.3

SAMPLE_S = 5
# Nodes report their load every ten seconds, so this many samples cover two reports.
STABLE_SAMPLES = 4


def follow_share(cluster: Cluster, process: subprocess.Popen[str], name: str, rate: float, limit_s: int) -> list[Finding]:
    """Samples the busiest group's share of the writes, as the nodes report it."""
    begin, since_s, stable = time.monotonic(), 0.0, 0
    while True:
        time.sleep(SAMPLE_S)
        load.require_running(process)
        elapsed = time.monotonic() - begin
        writes = [float(group["writes_per_s"]) for group in cluster.request("/v1/top?by=group")]
        directories = cluster.request("/v1/splits")["directories"]
        total = sum(writes)
        share = max(writes) / total if total else 1.0
        ranges = sum(len(directory["ranges"]) for directory in directories)
        is_changing = any(directory["changing"] for directory in directories)
        note(f"{name}: {elapsed:3.0f} s, {share:.0%} of {total:.0f} writes/s, {ranges} ranges{', moving' * is_changing}")
        # Other totals come from reports that cover the preload, or only some of the groups.
        holds = share <= SHARE_MAX and 0.5 * rate < total < 1.5 * rate
        stable = stable + 1 if holds and not is_changing else 0
        since_s = elapsed if stable == 1 else since_s
        if stable >= STABLE_SAMPLES or elapsed >= limit_s:
            break
    return [
        Finding(f"{name}: share of the busiest group after {elapsed:.0f} s", f"{share:.0%}", f"≤ {SHARE_MAX:.0%}", holds),
        Finding(f"{name}: within the bound since", f"{since_s:.0f} s" if stable else "-"),
        Finding(f"{name}: ranges; writes per second", f"{ranges}; {total:.0f}"),
    ]


def directory(cluster: Cluster, options: argparse.Namespace) -> list[Finding]:
    with bench(cluster, *puts(WRITES_PER_S, options.limit + 60)) as process:
        return follow_share(cluster, process, "directory", WRITES_PER_S, options.limit)


def kubernetes(cluster: Cluster, options: argparse.Namespace, name: str, prefix: str) -> list[Finding]:
    arguments = ["--nodes", options.nodes, "--key-prefix", prefix, "--duration", options.limit + 60]
    with bench(cluster, "kubernetes", *arguments) as process:
        # The workload writes this key when its preload is complete.
        marker = f"http://{cluster.endpoints[0]}/v1/kv/{prefix.replace('/', '%2F')}%2Fcompact_rev_key"
        begin = time.monotonic()
        while not fetch(marker):
            load.require_running(process)
            if time.monotonic() > begin + PRELOAD_TIMEOUT_S:
                raise Failed(f"the preload did not end within {PRELOAD_TIMEOUT_S} s")
            time.sleep(0.5)
        preload = Finding(f"{name}: preload, before the clock starts", f"{time.monotonic() - begin:.0f} s")
        return [*follow_share(cluster, process, name, WRITES_PER_KUBERNETES_NODE * options.nodes, options.limit), preload]


def saturated(cluster: Cluster, options: argparse.Namespace) -> list[Finding]:
    """The copy competes with more writes than the cluster can serve, and must still finish."""
    arguments = ["--keys", KEYS, "--directories", 1, "--clients", SATURATING_CLIENTS, "--duration", options.limit + 60]
    with bench(cluster, "put", *arguments) as process:
        probes = Probes(cluster, [f"{DIRECTORY}{digit}-probe" for digit in range(1, 10)])
        begin, ranges, ranges_min = time.monotonic(), 0, math.ceil(1 / SHARE_MAX)
        while ranges < ranges_min and time.monotonic() < begin + options.limit:
            time.sleep(1)
            load.require_running(process)
            ranges = sum(len(directory["ranges"]) for directory in cluster.request("/v1/splits")["directories"])
        end = time.monotonic()
        probes.stop()
    failed = sum(write.revision is None for write in probes.writes)
    return [
        Finding(f"saturated: ranges after {end - begin:.0f} s", str(ranges), f"≥ {ranges_min}", ranges >= ranges_min),
        Finding("saturated: failed probes", str(failed), "0", failed == 0),
        Finding("saturated: longest request; watch lag",
               f"{probes.longest_ms(begin, end):.0f} ms; {probes.lag_ms(begin, end):.0f} ms"),
    ]
