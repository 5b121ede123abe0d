"""Opens the data directories of a cluster that was killed under load, below the floor."""

import pathlib
from collections.abc import Sequence

from lib.pyharness.system import Failed, await_condition
from suites.releases import fixture
from suites.releases.check import TIMEOUT_S, expect, expect_first_level, repeat, verify_and_write
from suites.releases.cluster import ALL_NODES, ReleaseCluster
from suites.releases.fixture import LATEST, Move, Transaction

# The recorded listings of the releases contain no key with this prefix.
PREFIX = "/etcd/load-"
RETRIED_EVERY = 10
DELETES_PER_TXN = 100


def increments(transaction: Transaction) -> object:
    return {"then": [{"increment": {"key": key, "by": 1}} for key in transaction["keys"]]}


def committed_revisions(cluster: ReleaseCluster, transactions: list[Transaction]) -> list[int | None]:
    """Returns the revision of each transaction. Each must be atomic, and have run at most once."""
    items = {item["key"]: item for item in cluster.get(f"/v1/kv?prefix={PREFIX}&limit=10000")["items"]}
    revisions = []
    for transaction in transactions:
        found = [items[key] for key in transaction["keys"] if key in items]
        revision = found[0]["revision"] if found else None
        expected = [{"value": 1, "version": 1, "revision": revision} for _ in transaction["keys"] if found]
        expect(expected, found, f"the keys of {transaction}")
        if transaction["revision"] not in (None, revision):
            raise Failed(f"the acknowledged transaction {transaction} has the revision {revision}")
        revisions.append(revision)
    return revisions


def check_transactions(cluster: ReleaseCluster, transactions: list[Transaction]) -> None:
    """Retries the transactions in doubt and some acknowledged ones. All must then have run once, and hold no locks."""
    revisions = committed_revisions(cluster, transactions)
    for index, transaction in enumerate(transactions):
        if transaction["revision"] is None or index % RETRIED_EVERY == 0:
            retry = cluster.call("POST", "/v1/txn", increments(transaction), transaction["idempotency_key"])["response"]
            revisions[index] = revisions[index] or retry["revision"]
            expect(revisions[index], retry["revision"], f"the revision of the retry of {transaction}")
    expect(revisions, committed_revisions(cluster, transactions), "the revisions after the retries")
    # A write waits for the locks on its keys.
    keys = [key for transaction in transactions for key in transaction["keys"]]
    for first in range(0, len(keys), DELETES_PER_TXN):
        deletes = [{"delete": {"key": key}} for key in keys[first:first + DELETES_PER_TXN]]
        cluster.call("POST", "/v1/txn", {"then": deletes}, f"delete-{first}")


def await_moves(cluster: ReleaseCluster, moves: list[Move]) -> None:
    await_condition("end of the moves", lambda: not cluster.get("/v1/rebalance")["moves"], TIMEOUT_S, 0.1)
    owners = {vnode["vnode"]: vnode["group"] for vnode in cluster.get("/v1/vnodes")}
    for move in moves:
        expect({move["to"]}, {owners[vnode] for vnode in move["vnodes"]}, "the set of groups that own the vnodes of a move")


def check_crash(name: str, directory: pathlib.Path, binary: pathlib.Path, absent: Sequence[int] = ()) -> None:
    """The `absent` nodes start only after the others have raised the level, and have served writes."""
    manifest = fixture.unpack(name, directory / name)
    present = [node for node in ALL_NODES if node not in absent]
    with ReleaseCluster(name, directory, binary, manifest["port"], first_nodes=present) as cluster:
        expect_first_level(cluster, LATEST)
        check_transactions(cluster, manifest["crash"]["transactions"])
        await_moves(cluster, manifest["crash"]["moves"])
        verify_and_write(cluster, manifest, "opened")
        if absent:
            cluster.restart(*absent)
            expect_first_level(cluster, LATEST)
            repeat(cluster, manifest["exchanges"], absent)
        cluster.command("cluster", "status", "--wait", "--wait-timeout", TIMEOUT_S)
        cluster.command("group", "verify")
