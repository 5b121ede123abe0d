"""The measurements: one fault on one node, a stall of all disks, and saturation without a fault."""

import argparse
import asyncio
import contextlib
import dataclasses
import math
import pathlib
import re
import time

from bench import load
from bench.partial.clients import FAILURES, Traffic
from bench.partial.faults import HANG_S, Fault, slow_syncs
from bench.partial.systems import NODES, IsolatedCaucus, IsolatedSystem
from lib.pyharness.cluster import Cluster, dev_settings

INTERVAL_S = 0.2
# Longer than the TTL of the leases, and than any bound.
FAULT_S = 14
RESUME_TIMEOUT_S = 60
# A node counts as stalled for up to 10 s after its fault, which would make the next one a double failure.
SETTLE_S = 5


@dataclasses.dataclass
class Trial:
    outages_s: dict[str, float]
    lost_leases: int
    # The time from which the status named the fault and nothing worse; 0 for etcd.
    status_s: float


async def true_status_at(traffic: Traffic, node: int, problem: str, end: float) -> float:
    """Polls the status until `end`, and returns the time of the response from which it stayed true."""
    since = math.inf
    while time.monotonic() < end:
        is_true = False
        with contextlib.suppress(*FAILURES):
            cluster = await traffic.call(node, "/v1/cluster")
            is_true = cluster["status"] == "degraded" and problem in [found["kind"] for found in cluster["problems"]]
        since = min(since, time.monotonic()) if is_true else math.inf
        await asyncio.sleep(INTERVAL_S)
    return since


async def strike(system: IsolatedSystem, fault: Fault, role: str) -> Trial:
    system.await_health()
    await asyncio.sleep(SETTLE_S)
    victim, other = system.choose(role)
    spared = [node for node in NODES if node != victim and not (fault.touches_both_ends and node == other)]
    traffic = Traffic(system, INTERVAL_S)
    try:
        await traffic.start()
        with fault.inject(system, victim, other):
            begin = true_at = time.monotonic()
            if isinstance(system, IsolatedCaucus):
                true_at = await true_status_at(traffic, spared[-1], fault.problem, begin + FAULT_S)
            await asyncio.sleep(begin + FAULT_S - time.monotonic())
        # A lease that has expired during the fault may show only now.
        await asyncio.sleep(2)
    finally:
        await traffic.stop()
    lost = sum(node in spared for node, _ in traffic.lost_leases)
    return Trial(traffic.outages_s(spared, begin, begin + FAULT_S), lost, true_at - begin)


async def stall_all_disks(system: IsolatedSystem, seconds: int) -> float:
    """Returns the time after the stall until every group takes writes through every node."""
    traffic = Traffic(system, 1)
    try:
        await traffic.start()
        with slow_syncs(system, NODES, HANG_S):
            await asyncio.sleep(seconds)
        healed = time.monotonic()
        puts = [times for (kind, _, _), times in traffic.successes.items() if kind == "put"]
        while any(times[-1] < healed for times in puts):
            if time.monotonic() > healed + RESUME_TIMEOUT_S:
                return math.inf
            await asyncio.sleep(0.05)
        return time.monotonic() - healed
    finally:
        await traffic.stop()


def saturate(options: argparse.Namespace, directory: pathlib.Path) -> int:
    """Returns the number of leaders that stepped aside under a saturating load on three healthy nodes."""
    with Cluster("saturated", directory, options.caucus, [*dev_settings(), "history.keep_seconds=30"]) as cluster:
        load.run(options.caucus, cluster.endpoints, "put", "--clients", 512, "--duration", options.seconds,
                 timeout_s=options.seconds + 120)
        return sum(map(int, re.findall(r"^caucus_raft_stepped_aside_total\S* (\d+)$", cluster.scrape(), re.MULTILINE)))
