"""Adds a node, gives it a replica, and removes it with etcd's MemberRemove."""

import json
import shutil

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster, eventually

MEMBER_REMOVE_LEVEL = 12


def check_removal(cluster: MixedCluster, node: int, level: int) -> None:
    if level < MEMBER_REMOVE_LEVEL:
        print("the old release predates 0.4.0, so no member is removed", flush=True)
        return

    def members() -> set[str]:
        return {it["ID"] for it in cluster.call(node, "POST", "/v3/cluster/member/list", {})["members"]}

    before = members()
    cluster.call(node, "POST", "/v1/rebalance/pause", {})
    joined, _ = cluster.join()
    eventually("the join of a node", lambda: members() != before)
    (member,) = members() - before
    # The group of the pods would take long to copy.
    group = min(cluster.key_per_group().keys() - {cluster.request("/v1/ring?key=/registry/pods/0")["group"]})
    cluster.command("group", "move-replica", group, "--from", node, "--to", member, "--wait")

    def remove() -> bool:
        status, text = cluster.ask(node, "POST", "/v3/cluster/member/remove", json.dumps({"ID": member}))
        if status != 200 and "draining" not in text:
            raise Failed(f"MemberRemove got status {status}: {text}")
        return status == 200

    # From level 13, the placement leader completes the removal without another request.
    if not remove() and level < RELEASE_0_5_LEVEL:
        eventually("a repeated MemberRemove", remove)
    eventually("the removal of a node", lambda: members() == before)
    cluster.kill(joined)
    shutil.rmtree(cluster.directory / f"n{joined}")
    cluster.call(node, "POST", "/v1/rebalance/resume", {})
