"""Checks the membership changes that start at level 13: discarded groups, the eighth replica and the rollback of a removal."""

import contextlib
import json
import shutil
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster, eventually

RELEASE_0_4_LEVEL = 12
SPARE_NODES = 5
# The placement leader needs 3 s to call a node silent, and acts within another second.
REACTION_S = 6


def check_memberships(cluster: MixedCluster, level: int) -> None:
    """All nodes must run the new release, because these commands can cost a group of 0.4.0 its quorum."""
    if level < RELEASE_0_4_LEVEL:
        print("the old release predates 0.4.0, so no membership change is checked", flush=True)
        return
    cluster.command("rebalance", "pause")
    # The harness's number of each node, by its ID in the cluster.
    spare = dict(join(cluster) for _ in range(SPARE_NODES))
    first, second, third, fourth, fifth = spare
    is_raised = level >= RELEASE_0_5_LEVEL
    # The group of the pods would take long to copy.
    group = min(cluster.key_per_group().keys() - {cluster.request("/v1/ring?key=/registry/pods/0")["group"]})
    path = f"/v1/groups/{group}/move-replica"

    before = listed(cluster, "group")
    with frozen(cluster, spare.values()):
        cluster.call(1, "POST", "/v1/groups", {"count": 1})
        eventually("the creation of a group", lambda: listed(cluster, "group") != before)
        (unstarted,) = listed(cluster, "group") - before
        cluster.command("group", "remove", unstarted)
        expect("the discard of a group", is_raised, lambda: listed(cluster, "group") == before)
    eventually("the removal of a group", lambda: listed(cluster, "group") == before)

    for node in (first, second, third, fourth):
        cluster.command("group", "add-replica", group, "--on", node, "--wait")
    status, text = cluster.ask(1, "POST", path, json.dumps({"from": fourth, "to": fifth}))
    if (status < 300) != is_raised:
        raise Failed(f"the move of one of seven replicas got status {status} at level {level}: {text}")
    last = fifth if is_raised else fourth
    eventually("the move of one of seven replicas", lambda: last in settled_nodes(cluster, group))

    with frozen(cluster, [spare[first], spare[second], spare[third]]):
        cluster.call(1, "POST", path, {"from": last})
        eventually("the start of a removal", lambda: not settled_nodes(cluster, group))
        expect("the rollback of a removal", is_raised, lambda: last in settled_nodes(cluster, group))
    eventually("the end of a membership change", lambda: bool(settled_nodes(cluster, group)))

    for node, number in spare.items():
        cluster.command("group", "remove-replica", group, "--on", node, "--wait")
        cluster.command("node", "remove", node)
        cluster.kill(number)
        shutil.rmtree(cluster.directory / f"n{number}")
    cluster.command("rebalance", "resume")


def listed(cluster: MixedCluster, kind: str) -> set[int]:
    return {it[kind] for it in cluster.request(f"/v1/{kind}s")}


def join(cluster: MixedCluster) -> tuple[int, int]:
    before = listed(cluster, "node")
    number, _ = cluster.join()
    eventually("the join of a node", lambda: listed(cluster, "node") != before)
    (node,) = listed(cluster, "node") - before
    return node, number


def settled_nodes(cluster: MixedCluster, group: int) -> set[int]:
    """Returns the nodes of a group, or none during a membership change."""
    shown: dict[str, Any] = cluster.request(f"/v1/groups/{group}")
    return set() if shown["change"] else {it["node"] for it in shown["replicas"]}


@contextlib.contextmanager
def frozen(cluster: MixedCluster, numbers: Iterable[int]) -> Iterator[None]:
    """Suspends nodes. A request that follows at once finds them still counted as live."""
    processes = [cluster.nodes[number] for number in numbers]
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGCONT)
    eventually("the return of the nodes", lambda: cluster.request("/v1/cluster")["status"] == "healthy")


def expect(what: str, is_raised: bool, has_happened: Callable[[], bool]) -> None:
    if is_raised:
        eventually(what, has_happened)
        return
    time.sleep(REACTION_S)
    if has_happened():
        raise Failed(f"{what} happened below level {RELEASE_0_5_LEVEL}")
