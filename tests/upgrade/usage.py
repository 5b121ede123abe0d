"""Requests the usage by user, which older nodes do not report."""

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster


def check_usage(cluster: MixedCluster, node: int, level: int) -> None:
    missing = cluster.call(node, "GET", "/v1/usage")["missing"]
    skipped = {it["node"] for it in missing if it["reason"] == "unsupported"}
    if skipped != (set() if level >= RELEASE_0_5_LEVEL else set(cluster.nodes) - {node}):
        raise Failed(f"the usage report of node {node} at level {level} lacks {missing}")
