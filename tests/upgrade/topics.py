"""Fetches a message after a gap, and has every node redeliver it."""

import uuid

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster, eventually


def check_gap(cluster: MixedCluster, node: int) -> None:
    topic = f"/v1/topics/{uuid.uuid4().hex}"
    cluster.call(node, "PUT", f"{topic}/consumers/c", {"from": "first", "shared": True})
    for value in range(3):
        cluster.call(node, "POST", f"{topic}/messages", {"messages": [{"value": value}]})
    cluster.call(node, "PUT", topic, {"retention": {"messages_max": 1}})
    eventually("the trim of a topic", lambda: cluster.call(node, "GET", topic)["first"] == 2)
    for times, reader in enumerate((node, *cluster.nodes), 1):
        fetched = cluster.call(reader, "POST", f"{topic}/consumers/c/fetch", {"member": "m", "visible": 1, "wait": 5})
        found = [it["offset"] for it in fetched["messages"]], fetched["times"], fetched.get("skipped", 0)
        if found != ([2], times, 2):
            raise Failed(f"delivery {times} after a gap returned {fetched} on node {reader}")
