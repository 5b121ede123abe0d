"""Checks leases that have keys in several groups: attaches after a move, retries, expiry and revocation."""

import json
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster, eventually

SHORT_TTL_S = 3
LONG_TTL_S = 3600


def prepare_lease_move(cluster: MixedCluster, node: int, level: int) -> Callable[[], None]:
    """Attaches a key to a lease of vnode 0, and returns the check to run after that vnode has moved."""
    keys = cluster.key_per_group()
    lease = str(cluster.request("/v1/ring")["vnodes"] * cluster.revision())
    cluster.call(node, "POST", "/v1/leases", {"ttl": LONG_TTL_S, "lease": lease})
    source = cluster.call(node, "GET", "/v1/vnodes/0")["group"]

    def attach(names: list[str], idempotency_key: str) -> tuple[int, str]:
        txn = {"then": [{"put": {"key": key, "value": 1, "lease": lease}} for key in names]}
        return cluster.ask(node, "POST", "/v1/txn", json.dumps(txn), {"idempotency-key": idempotency_key})

    original = attach([keys[source]], lease)

    def check() -> None:
        retry = attach([keys[source]], lease)
        if original[0] != 200 or (level >= RELEASE_0_5_LEVEL and retry != original):
            raise Failed(f"a retry after the move of its lease returned {retry}, not {original}")
        fresh = [f"{key}-fresh" for key in keys.values()]
        status, text = attach(fresh, uuid.uuid4().hex)
        if status != 200 and (level >= RELEASE_0_5_LEVEL or "lease_not_found" not in text):
            raise Failed(f"a cross-group attach after a move got status {status}: {text}")
        if cluster.statuses(fresh) != {200 if status == 200 else 404}:
            raise Failed(f"the keys contradict the response to their attach: {text}")
        cluster.call(node, "DELETE", f"/v1/leases/{lease}")
        eventually("the deletion of a moved lease's keys", lambda: cluster.statuses([keys[source], *fresh]) == {404})

    return check


def check_lease_ends(cluster: MixedCluster, node: int) -> None:
    """Revokes one lease and lets another expire, while transactions through all nodes lock their keys."""
    bases = list(cluster.key_per_group().values())
    leases, keys = [], []
    for ttl in (LONG_TTL_S, SHORT_TTL_S):
        leases.append(cluster.call(node, "POST", "/v1/leases", {"ttl": ttl})["lease"])
        for base in bases:
            keys.append(f"{base}-{ttl}")
            cluster.call(node, "POST", "/v1/txn", {"then": [{"put": {"key": keys[-1], "value": 1, "lease": leases[-1]}}]})
            cluster.call(node, "POST", f"/v1/leases/{leases[-1]}/keepalive")
    # Below level 13, the transactions can starve the deletions, so the load must end.
    until = time.monotonic() + SHORT_TTL_S + 1

    def contend(writer: int) -> None:
        txn = {"then": [*({"get": {"key": key}} for key in keys), {"put": {"key": f"{bases[0]}/{writer}", "value": 1}}]}
        while time.monotonic() < until:
            cluster.call(writer, "POST", "/v1/txn?timeout=9", txn)

    with ThreadPoolExecutor() as pool:
        writers = pool.map(contend, cluster.nodes)
        time.sleep(1)
        cluster.call(node, "DELETE", f"/v1/leases/{leases[0]}?timeout=9")
        list(writers)
    eventually("the deletion of the keys of ended leases", lambda: cluster.statuses(keys) == {404})
