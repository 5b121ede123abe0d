"""Sends the requests on rebalancing plans to a cluster of mixed releases, and to an upgraded one."""

import functools
import json
import time
from typing import Any

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster, eventually
from upgrade.leases import prepare_lease_move

MOVES_LEVEL = 2
MOVED_WITHIN_S = 120


def request(cluster: MixedCluster, node: int, path: str, body: dict[str, Any] | None = None) -> Any:
    status, text = cluster.ask(node, "GET", path) if body is None else cluster.ask(node, "POST", path, json.dumps(body))
    if status not in {200, 202}:
        raise Failed(f"{path} failed on node {node}: {text}")
    return json.loads(text)


def await_owner(cluster: MixedCluster, node: int, group: int) -> None:
    deadline = time.monotonic() + MOVED_WITHIN_S
    while request(cluster, node, "/v1/vnodes/0")["group"] != group or request(cluster, node, "/v1/rebalance")["moves"]:
        if time.monotonic() > deadline:
            raise Failed(f"vnode 0 did not reach group {group} in time")
        time.sleep(0.2)


def check_plans(cluster: MixedCluster, node: int, level: int) -> None:
    """Moves vnode 0 with a plan and back manually, through a node of the new release."""
    if level < MOVES_LEVEL:
        print("the format level has no moves, so no plan is applied", flush=True)
        return
    request(cluster, node, "/v1/rebalance/abort", {})
    source = request(cluster, node, "/v1/vnodes/0")["group"]
    await_owner(cluster, node, source)
    check_moved_lease = prepare_lease_move(cluster, node, level)
    if level < RELEASE_0_5_LEVEL:
        request(cluster, node, "/v1/rebalance/resume", {})
    forecast = request(cluster, node, "/v1/rebalance/plan")
    target = next(it["group"] for it in forecast["groups"] if it["group"] != source)
    plan = {"epoch": forecast["epoch"], "steps": [{"from": source, "to": target, "vnodes": [0]}]}
    # A placement leader of the old release must refuse a dry run, and not execute it.
    status, text = cluster.ask(node, "POST", "/v1/rebalance/apply", json.dumps({**plan, "dry_run": True}))
    if status != 200 and (level >= RELEASE_0_5_LEVEL or "mixed_versions" not in text):
        raise Failed(f"the dry run got status {status}: {text}")
    if request(cluster, node, "/v1/rebalance/plan")["epoch"] != plan["epoch"]:
        raise Failed("the dry run changed the cluster")
    started = [request(cluster, node, "/v1/rebalance/apply", plan)]
    await_owner(cluster, node, target)
    check_moved_lease()
    started.append(request(cluster, node, "/v1/vnodes/move", {"vnodes": [0], "to": source}))
    await_owner(cluster, node, source)
    states = {it["plan"]: it["state"] for it in request(cluster, node, "/v1/rebalance/history")}
    expected = "completed" if level >= RELEASE_0_5_LEVEL else None
    if any(states.get(it.get("plan")) != expected for it in started):
        raise Failed(f"the plans {started} have the outcomes {states}")
    check_abort(cluster, node, level, source, target)


def check_abort(cluster: MixedCluster, node: int, level: int, source: int, target: int) -> None:
    """Aborts a move of vnode 0. If the move completes first, the vnode moves back."""
    started = request(cluster, node, "/v1/vnodes/move", {"vnodes": [0], "to": target})
    request(cluster, node, "/v1/rebalance/abort", {})
    for reader in cluster.nodes:
        eventually("an abort", functools.partial(is_stopped, cluster, reader))
    if level >= RELEASE_0_5_LEVEL:
        states = {it["plan"]: it["state"] for it in request(cluster, node, "/v1/rebalance/history")}
        if states[started["plan"]] not in {"aborted", "completed"}:
            raise Failed(f"the aborted plan {started} has no outcome: {states}")
    request(cluster, node, "/v1/rebalance/resume", {})
    if request(cluster, node, "/v1/vnodes/0")["group"] != source:
        request(cluster, node, "/v1/vnodes/move", {"vnodes": [0], "to": source})
    await_owner(cluster, node, source)


def is_stopped(cluster: MixedCluster, node: int) -> bool:
    status = request(cluster, node, "/v1/rebalance")
    return bool(status["paused"]) and not status["moves"]
