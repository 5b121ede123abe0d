"""Times rebalancing on twelve nodes in three zones, to calibrate the model behind the simulated durations.

Six nodes with twelve groups grow to twelve nodes. One node is lost, then the rest of its zone, and then the zone returns. The
rate limits are 1 MiB/s, so they decide the times, and not the CPU. The time of a repair starts when its nodes count as dead.
`deploy/local/test --lib calibration_scenario -- --nocapture` prints the model's times for the same operations and settings.
"""

import argparse
import concurrent.futures
import pathlib
import random
import time
import urllib.request
from collections.abc import Callable
from typing import Any

from lib.pyharness import cli
from lib.pyharness.cluster import ALL_ROLES, REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import HOST, Failed, free_ports

NODES = 12
ZONES = 3
DATA_BYTES = 96 * MEBIBYTE
VALUE_BYTES = 32 << 10
DEAD_AFTER_S = 10
# An operation has ended if the cluster map stays unchanged for this long.
QUIET_S = 5
OPERATION_MAX_S = 600
# Each node reports the sizes of its vnodes at this interval.
SIZE_REPORT_S = 10
SETTINGS = [
    "balance.auto=true", "node.threads=1", "cluster.vnodes=256", f"cluster.initial_nodes={NODES // 2}",
    f"cluster.groups={NODES}", "balance.suspect_after_seconds=5", f"balance.dead_after_seconds={DEAD_AFTER_S}",
    f"balance.bytes_per_second={MEBIBYTE}", f"raft.snapshot_bytes_per_second={MEBIBYTE}",
    # A new replica would otherwise catch up from the Raft log, which has no rate limit.
    f"raft.log_bytes_max={MEBIBYTE}", "raft.log_bytes_kept=65536"]

Group = dict[str, Any]


class ZonedCluster(Cluster):
    """Starts half of its nodes. The numbers of the nodes in a zone are equal modulo `ZONES`."""

    def start(self) -> None:
        ports = iter(free_ports(len(self.listeners) * NODES))
        self.listeners = {kind: [f"{HOST}:{next(ports)}" for _ in self.roles] for kind in self.listeners}
        self.endpoints, self.peers = list(self.listeners["client"]), self.listeners["peer"]
        self.directory.mkdir(parents=True)
        for node in range(1, NODES + 1):
            self.configure(node)
        self.restart(*range(1, NODES // 2 + 1))

    def settings_of(self, node: int) -> list[str]:
        return [*self.settings, "--set", f"node.zone=zone-{node % ZONES}"]

    def put(self, number: int) -> None:
        url = f"http://{self.endpoints[0]}/v1/kv//data/{number}/value"
        request = urllib.request.Request(url, random.Random(number).randbytes(VALUE_BYTES), method="PUT")
        urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_S).close()

    def measure(self, operation: str, start: float, is_done: Callable[[list[Group]], bool]) -> None:
        """Waits until the groups meet a condition and have stopped changing, and prints the time of their last change."""
        epoch, changed_at = None, start
        while time.monotonic() < start + OPERATION_MAX_S:
            view = self.request("/v1/cluster")
            if view["epoch"] != epoch:
                epoch, changed_at = view["epoch"], time.monotonic()
            groups = [*view["groups"], view["placement"]]
            if time.monotonic() > changed_at + QUIET_S and is_done(groups) and not self.is_copying(groups):
                print(f"{NODES} nodes, {operation}: {changed_at - start:.0f} s", flush=True)
                return
            time.sleep(0.25)
        raise Failed(f"{operation} has not ended within {OPERATION_MAX_S} s")

    def is_copying(self, groups: list[Group]) -> bool:
        now = self.request("/v1/rebalance")
        is_unfilled = any(group["vnodes"] == 0 for group in now["groups"])
        return bool(now["moves"] or now["planned"] or is_unfilled or any(group.get("change") for group in groups))

    def lose(self, operation: str, nodes: set[int]) -> None:
        for node in nodes & self.nodes.keys():
            self.kill(node)
        self.measure(operation, time.monotonic() + DEAD_AFTER_S, lambda groups: not any(nodes & members(it) for it in groups))


def members(group: Group) -> set[int]:
    return {replica["node"] for replica in group["replicas"]}


def spans_all_zones(group: Group) -> bool:
    return len({node % ZONES for node in members(group)}) == ZONES


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_settings(parser, "all nodes")


def measure(options: argparse.Namespace, directory: pathlib.Path) -> None:
    cluster = ZonedCluster("caucus", directory, options.caucus, [*SETTINGS, *options.set], (ALL_ROLES,) * NODES)
    with cluster:
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(cluster.put, range(DATA_BYTES // VALUE_BYTES)))
        time.sleep(SIZE_REPORT_S)
        start = time.monotonic()
        cluster.restart(*range(NODES // 2 + 1, NODES + 1))
        cluster.measure("Doubling", start, lambda groups: len(groups) > 2 * NODES)
        zone = range(ZONES, NODES + 1, ZONES)
        cluster.lose("NodeRepair", {zone[1]})
        cluster.lose("ZoneRepair", set(zone))
        start = time.monotonic()
        cluster.restart(*zone)
        cluster.measure("ZoneReturn", start, lambda groups: all(map(spans_all_zones, groups)))


def run(options: argparse.Namespace) -> int:
    with cli.scratch(options) as directory:
        measure(options, directory)
    return 0
