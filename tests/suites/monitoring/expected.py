"""The values of the panels in a steady state. They derive from the load, the HTTP API and the operating system.

The script does not control the internals of Raft and the storage engine, so their panels only have plausible bounds.
"""

import os
import pathlib
import shutil
from collections.abc import Iterator

from lib.pyharness.cluster import Cluster
from suites.monitoring.checks import Expected, near
from suites.monitoring.clients import BALLAST_BYTES, GROUPS, RATES, WATCHES, Clients

HEALTHY, DEGRADED, UNAVAILABLE = range(3)
DOWN, UP, DRAINING, DRAINED = range(4)
# The upper bound is below the time of an abandoned wait for a lock.
FAST = (1e-6, 1)
LATENCY_PANELS = ("Latency, p99", "Request latency", "Request latency by protocol, p99", "Request latency by method, p99")
# A waiter writes and deletes its key in the lock's queue.
WAITERS = RATES["lock"] + RATES["abandoned lock"]
WRITES = RATES["put"] + RATES["etcd"] + 2 * RATES["txn"] + 2 * WAITERS


def health(status: int, down: int) -> Iterator[Expected]:
    yield Expected("Status", status)
    yield Expected("Nodes down", down)
    yield Expected("Unavailable groups", len(GROUPS) + 1 if status == UNAVAILABLE else 0)
    yield Expected("Tolerated failures", int(status == HEALTHY))
    yield Expected("Leaders per node", 0 if status == UNAVAILABLE else len(GROUPS) + 1)
    yield Expected("Problems", int(status != HEALTHY), [".*", "node_silent", "no_quorum"][status])
    yield Expected("Follower phase", 1, "primary")
    for title in ("Stopped replicas", "Follower lag", "Write stalls"):
        yield Expected(title, 0)


def successes() -> Iterator[Expected]:
    yield Expected("Failed requests", 0)
    yield Expected("Failures by protocol", 0)
    yield Expected("Requests", near(RATES["put"] + RATES["get"]), "/v1/kv/{key}")
    yield Expected("Requests", near(RATES["etcd"] + RATES["txn"]), "etcd .*|grpc|/v3")
    for title in LATENCY_PANELS:
        yield Expected(title, FAST, combine=max)


def load(clients: Clients) -> Iterator[Expected]:
    yield from successes()
    yield Expected("Requests", near(RATES["zookeeper"]), "ZooKeeper .*")
    yield Expected("Requests", near(WAITERS), "/v1/locks")
    yield Expected("Nodes", near(sum(RATES.values())), f"Requests {clients.cluster.endpoints[0]}")
    yield Expected("Writes by node", near(WRITES, 0.4))
    yield Expected("Open watches", WATCHES, r"[\d.:]+")
    yield Expected("Open watches", 1, "ZooKeeper .*")
    yield Expected("Lagging watches", 0)
    yield Expected("Watch lag", (0, 1), combine=max)
    yield Expected("Slow watch consumers", 0)
    yield Expected("Leases", clients.leases)
    # The node also renews the leases of the waiters, and that of the ZooKeeper session once per second.
    yield Expected("Keepalives", near(RATES["keepalive"] + WAITERS + 1))
    yield Expected("Ended leases", 0)


def nodes(cluster: Cluster, states: dict[int, int]) -> Iterator[Expected]:
    described = [cluster.request(f"/v1/groups/{group}") for group in (0, *GROUPS)]
    free = near(shutil.disk_usage(cluster.directory).free, 0.1)
    yield Expected("Memory", len(cluster.nodes), combine=len)
    for group in described:
        yield Expected("Groups", group["leader"] or 0, f"Leader {group['group']}")
    for node, instance in enumerate(cluster.endpoints, 1):
        yield Expected("Nodes", states[node], f"State {instance}")
        if states[node] == DOWN:
            continue
        yield Expected("Nodes", node, f"Node {instance}")
        pages = int(pathlib.Path(f"/proc/{cluster.nodes[node].pid}/statm").read_text().split()[1])
        for title, column, value in (
                ("Replicas", "Replicas", near(sum(it["node"] == node for group in described for it in group["replicas"]), 0)),
                ("Leaders per node", "Leaders", near(sum(group["leader"] == node for group in described), 0)),
                ("Memory", "Memory", near(pages * os.sysconf("SC_PAGE_SIZE"))),
                ("Free disk space", "Free disk", free),
                ("CPU", "CPU", (1e-4, 1))):
            yield Expected(title, value, instance)
            yield Expected("Nodes", value, f"{column} {instance}")


def ring(cluster: Cluster, ballast_group: int) -> Iterator[Expected]:
    described = cluster.request("/v1/rebalance")
    for combine in (min, max):
        yield Expected("Cluster map epoch", described["epoch"], combine=combine)
    for group in described["groups"]:
        yield Expected("Groups", group["vnodes"], f"Vnodes {group['group']}")
        yield Expected("Groups", near(group["arc_share"], 1e-6), f"Ring share {group['group']}")
        yield Expected("Ring share by group", near(group["arc_share"], 1e-6), f"group {group['group']}")
    yield Expected("Ring skew", near(len(GROUPS) * max(it["arc_share"] for it in described["groups"]), 1e-6))
    yield Expected("Groups", near(BALLAST_BYTES, 0.3), f"Size {ballast_group}")
    yield Expected("Size by group", near(BALLAST_BYTES, 0.3), f"group {ballast_group}")
    yield Expected("Size skew", (2, len(GROUPS)))
    yield Expected("Groups", near(WRITES), "Writes .*")
    top = cluster.request("/v1/top")
    for group in top:
        for kind in ("reads", "writes"):
            bounds = (group[f"{kind}_per_s"] - 1, group[f"{kind}_per_s"] + 1)
            yield Expected("Groups", bounds, f"{kind.capitalize()} {group['group']}")
            yield Expected("Load by group", bounds, f"{kind} {group['group']}")
    rates = [it["reads_per_s"] + it["writes_per_s"] for it in top]
    yield Expected("Load skew", near(len(GROUPS) * max(rates) / (sum(rates) or 1)))
    for title in ("Vnodes to move", "Vnode moves", "Vnodes moved", "Bytes moved", "Replica moves",
                  "Membership changes in progress", "Leader changes", "Rebalancing progress", "Rebalancing time left"):
        yield Expected(title, 0)


def internals() -> Iterator[Expected]:
    for title in ("Proposal latency", "Log fsync latency, p99", "Sync latency, p99", "Apply write latency, p99",
                  "Peer round-trip time, p99", "Revision grant latency", "ReadIndex latency",
                  "Cross-group transaction latency"):
        yield Expected(title, FAST, combine=max)
    yield Expected("Duration of the current sync", (0, 1), combine=max)
    yield Expected("Longest request queue", (0, WRITES), combine=max)
    yield Expected("Disk usage", (3 * BALLAST_BYTES, 1e9))
    yield Expected("Storage engine memory", (1e3, 1e9))
    yield Expected("Syncs", (WRITES, 50 * WRITES))
    yield Expected("Log write throughput", (3 * 20 * WRITES, 3 * 2000 * WRITES))
    yield Expected("Pending compaction", (0, 1e8))
    yield Expected("Background task failures", 0)
    # The clients do not authenticate.
    yield Expected("Requests by user", 0)
    yield Expected("Bytes by user", 0)
    yield Expected("Watch catch-up reads", (0, WAITERS))


def no_overload() -> Iterator[Expected]:
    for title in ("Queueing delay by queue, p99", "Queueing delay by node, p99"):
        yield Expected(title, FAST, combine=max)
    yield Expected("Refused requests", 0)
    yield Expected("Suppressed retries", 0)
    # Only the waiters of locks list keys, and leave before their response.
    for title in ("Dropped requests", "Shed requests by node", "Shared listings"):
        yield Expected(title, (0, WAITERS))
