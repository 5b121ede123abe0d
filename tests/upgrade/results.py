"""Checks compactions, and the retries of committed transactions."""

import json

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster


def create(cluster: MixedCluster, name: str) -> tuple[int, str]:
    """Creates counters in several groups. Each call with the same name is a retry."""
    keys = [f"/results{number}/{name}" for number in range(4)]
    txn = {"if": [{"key": keys[0], "version": 0}], "then": [{"increment": {"key": key, "by": 7}} for key in keys]}
    return cluster.ask(1, "POST", "/v1/txn", json.dumps(txn), {"idempotency-key": name})


def check_results(cluster: MixedCluster, originals: dict[str, tuple[int, str]]) -> None:
    """Compacts all history, and repeats each transaction. `originals` has the response of each name."""
    revision = cluster.etcd(1, "put", {"key": "cmVzdWx0cw=="})["header"]["revision"]
    cluster.etcd(1, "compaction", {"revision": revision})
    for name, original in originals.items():
        retry = create(cluster, name)
        if original[0] != 200 or retry != original:
            raise Failed(f"the retry of the {name} transaction returned {retry}, not {original}")


def check_refused_retry(cluster: MixedCluster, node: int) -> None:
    """Repeats a cross-group transaction whose own put makes its comparisons exceed a participant's byte limit."""
    counter, large, *_ = sorted(cluster.key_per_group().values())
    writes = [{"increment": {"key": counter, "by": 1}}, {"put": {"key": large, "value": "v" * 100_000}}]
    txn = json.dumps({"if": [{"key": large, "value": ""}] * 700, "else": writes})
    original, retry = (cluster.ask(node, "POST", "/v1/txn", txn, {"idempotency-key": counter}) for _ in range(2))
    if any(cluster.call(reader, "GET", f"/v1/kv/{counter}")["value"] != 1 for reader in cluster.nodes):
        raise Failed("a retried cross-group transaction was applied twice")
    if original[0] != 200 or retry != original:
        raise Failed(f"the retry of a cross-group transaction returned {retry}, not {original}")


def check_compaction(cluster: MixedCluster, node: int, revision: int) -> None:
    """Compacts up to a revision, and checks every group through every node."""
    cluster.call(node, "POST", "/v1/compact", {"revision": revision})
    keys = cluster.key_per_group().values()
    for at, expected in ((revision - 1, 410), (revision, 404)):
        if (found := cluster.statuses(f"{key}?revision={at}" for key in keys)) != {expected}:
            raise Failed(f"reads at revision {at} got the statuses {found} after a compaction up to {revision}")
