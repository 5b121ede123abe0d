"""Checks the retries of transactions whose history is compacted."""

import json

from harness.system import Failed
from upgrade.cluster import MixedCluster

STORED_RESULTS_LEVEL = 13


def create(cluster: MixedCluster, name: str) -> tuple[int, str]:
    """Creates counters in several groups. Each call with the same name is a retry."""
    keys = [f"/results{number}/{name}" for number in range(4)]
    txn = {"if": [{"key": keys[0], "version": 0}], "then": [{"increment": {"key": key, "by": 7}} for key in keys]}
    return cluster.ask(1, "POST", "/v1/txn", json.dumps(txn), {"idempotency-key": name})


def check_results(cluster: MixedCluster, originals: dict[str, tuple[int, tuple[int, str]]]) -> None:
    """Compacts all history, and repeats each transaction. `originals` has the level and the response of each name."""
    revision = cluster.etcd(1, "put", {"key": "cmVzdWx0cw=="})["header"]["revision"]
    cluster.etcd(1, "compaction", {"revision": revision})
    for name, (level, original) in originals.items():
        status, text = create(cluster, name)
        is_forgotten = level < STORED_RESULTS_LEVEL and json.loads(text).get("code") == "results_forgotten"
        if original[0] != 200 or not (is_forgotten or (status, text) == original):
            raise Failed(f"the retry of a transaction from level {level} returned {text}, not {original}")
