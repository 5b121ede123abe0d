"""Sets one quota more than older replicas store, and lists the quotas through every node."""

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster

ACCOUNTS_LEVEL = 3
LEGACY_QUOTAS_MAX = 100


def check_quotas(cluster: MixedCluster, node: int, level: int) -> None:
    if level < ACCOUNTS_LEVEL:
        return
    for number in range(len(cluster.call(node, "GET", "/v1/quotas")["quotas"]), LEGACY_QUOTAS_MAX):
        cluster.call(node, "PUT", f"/v1/quotas?prefix=/quota/{number}/", {"keys": 1})
    response = cluster.ask(node, "PUT", "/v1/quotas?prefix=/quota/last/", '{"keys": 1}')
    for reader in cluster.nodes:
        listed = len(cluster.call(reader, "GET", "/v1/quotas")["quotas"])
        if listed != LEGACY_QUOTAS_MAX + (level >= RELEASE_0_5_LEVEL):
            raise Failed(f"node {reader} lists {listed} quotas at level {level}, after the response {response}")
