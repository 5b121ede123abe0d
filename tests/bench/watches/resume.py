"""The part `resume`: the CPU time of many watches that resume behind unrelated changes."""

import argparse
import pathlib
import time

from bench import binaries, load
from bench.competitors import ONE_GROUP_SETTINGS, Etcd
from bench.figures import Figure
from bench.watches import clients
from lib.pyharness import machine
from lib.pyharness.cluster import ALL_ROLES, Cluster
from lib.pyharness.machine import MEBIBYTE, Measurement, note
from lib.pyharness.system import Failed, System

TRANSACTION_PUTS = 100
VALUE_BYTES = 32
FILL_TIMEOUT_S = 600


def write(system: System, keys: list[str]) -> int:
    puts = [{"request_put": clients.timestamped(key, time.monotonic())} for key in keys]
    return int(clients.call(system.endpoints[0], "txn", {"success": puts})["header"]["revision"])


def measure(options: argparse.Namespace, system: System) -> Measurement:
    keys = clients.watched_keys(options.watches)
    with system:
        watchers = clients.Watchers(system.endpoints, keys, write(system, ["/start"]))
        note(f"{system.name}: writing {options.changes:,} unrelated changes")
        load.run(options.caucus, system.endpoints, "pods", "--operation", "fill", "--keys", options.changes, "--clients", 8,
                 "--batch-size", TRANSACTION_PUTS, "--value-size", VALUE_BYTES, timeout_s=FILL_TIMEOUT_S)
        for start in range(0, len(keys), TRANSACTION_PUTS):
            write(system, keys[start:start + TRANSACTION_PUTS])
        machine.settle(system)
        note(f"{system.name}: resuming {len(keys):,} watches")
        begin, before = time.monotonic(), machine.total_cpu_seconds(system)
        with watchers.running():
            is_complete = watchers.wait(lambda: len(watchers.delays) >= len(keys), options.timeout)
            seconds = time.monotonic() - begin
            if is_complete:
                machine.settle(system)
            cpu_s = machine.total_cpu_seconds(system) - before
        if sum(watchers.created) > len(keys):
            raise Failed(f"{system.name} has ended a watch stream")
        note(f"{system.name}: {len(watchers.delays):,} events after {seconds:.1f} s and {cpu_s:.1f} s of CPU time")
        return {"cpu_s": cpu_s, "seconds": seconds, "missing": watchers.missing(dict.fromkeys(keys, 1)),
                "repeated": watchers.repeated(), "rss_mib": machine.peak_rss_bytes(system.pids()[0]) / MEBIBYTE}


def figures(options: argparse.Namespace, directory: pathlib.Path) -> list[Figure]:
    program = binaries.etcd()
    own = measure(options, Cluster("caucus", directory, options.caucus, [*ONE_GROUP_SETTINGS, *options.set], [ALL_ROLES]))
    etcd = measure(options, Etcd("etcd", directory, program, quota_bytes=Etcd.LARGE_QUOTA_BYTES, members=1))
    other = f"relative to etcd {binaries.version('etcd')}" + (" at its timeout" if etcd["missing"] else "")
    return [Figure(f"resumption: CPU time, {other}", "s", own["cpu_s"], "≤ 1", True, etcd["cpu_s"]),
            Figure(f"resumption: duration, {other}", "s", own["seconds"], "", True, etcd["seconds"]),
            Figure(f"resumption: peak RSS, {other}", "MiB", own["rss_mib"], "", True, etcd["rss_mib"]),
            Figure("resumption: missing events", "", own["missing"], "≤ 0", False, etcd["missing"]),
            Figure("resumption: repeated events", "", own["repeated"], "≤ 0", False, etcd["repeated"])]
