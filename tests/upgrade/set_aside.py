"""Discards the data that is set aside, a request that older nodes must never receive."""

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster


def check_set_aside(cluster: MixedCluster, node: int) -> None:
    for other in cluster.nodes:
        response = cluster.call(node, "DELETE", f"/v1/nodes/{other}/set-aside")
        if response != {"node": other}:
            raise Failed(f"node {node} cannot discard the data of node {other}: {response}")
