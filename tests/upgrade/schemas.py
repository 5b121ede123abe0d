"""Sets a schema whose pattern older nodes cannot compile."""

import json

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster


def check_pattern(cluster: MixedCluster, node: int, level: int) -> None:
    status, text = cluster.ask(node, "PUT", "/v1/config/upgrade/host?schema=true", json.dumps({"pattern": r"^[\w-.]+$"}))
    if not (status < 300 if level >= RELEASE_0_5_LEVEL else "mixed_versions" in text):
        raise Failed(f"node {node} responded to a schema at level {level} with {status}: {text}")
    for writer in cluster.nodes:
        cluster.call(writer, "PUT", "/v1/config/upgrade/host", "a-b.c")
