"""Checks leases that have keys in several groups: attaches after a move, retries, expiry and revocation."""

import json
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster, eventually, expect

SHORT_TTL_S = 3
LONG_TTL_S = 3600


def check_lease_move(cluster: MixedCluster, node: int) -> None:
    """Attaches keys to a lease of vnode 0, before and after that vnode moves."""
    keys = cluster.key_per_group()
    lease = format(cluster.request("/v1/ring")["vnodes"] * cluster.revision(), "x")
    cluster.call(node, "POST", "/v1/leases", {"ttl": LONG_TTL_S, "lease": lease})
    source = cluster.call(node, "GET", "/v1/vnodes/0")["group"]

    def attach(names: list[str], idempotency_key: str) -> tuple[int, str]:
        txn = {"then": [{"put": {"key": key, "value": 1, "lease": lease}} for key in names]}
        return cluster.ask(node, "POST", "/v1/txn", json.dumps(txn), {"idempotency-key": idempotency_key})

    original = attach([keys[source]], lease)
    expect(f"the status of the attach {original}", original[0], 200)
    cluster.move(node, 0, min(keys.keys() - {source}))
    expect("a retry after the move of its lease", attach([keys[source]], lease), original)
    fresh = [f"{key}-fresh" for key in keys.values()]
    status, text = attach(fresh, uuid.uuid4().hex)
    if status != 200:
        raise Failed(f"a cross-group attach after a move got status {status}: {text}")
    expect("the statuses of the attached keys", cluster.statuses(fresh), {200})
    cluster.call(node, "DELETE", f"/v1/leases/{lease}")
    eventually("the deletion of a moved lease's keys", lambda: cluster.statuses([keys[source], *fresh]) == {404})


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
