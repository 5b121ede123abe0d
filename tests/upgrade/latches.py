"""Publishes one configuration path through all nodes at once. Each publication must get its own version."""

import json
import uuid
from concurrent.futures import ThreadPoolExecutor

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster


def check_latches(cluster: MixedCluster) -> None:
    path = f"/v1/config/{uuid.uuid4().hex}/x"

    def publish(node: int) -> list[int]:
        responses = [cluster.ask(node, "PUT", path, "1") for _ in range(4)]
        if any(status not in {200, 201} for status, _ in responses):
            raise Failed(f"a publication failed on node {node}: {responses}")
        return [json.loads(text)["version"] for _, text in responses]

    with ThreadPoolExecutor() as pool:
        versions = sorted(version for some in pool.map(publish, cluster.nodes) for version in some)
    if versions != list(range(1, len(versions) + 1)):
        raise Failed(f"concurrent publications got the versions {versions}")
