"""Guarded restores and their records, through every node of a cluster of two releases."""

import json
import uuid

from lib.pyharness.system import Failed
from upgrade.cluster import RELEASE_0_5_LEVEL, MixedCluster

RESTORE_LEVEL = 3


def sized(data: bytes) -> bytes:
    """The length must fit a varint of one byte."""
    return bytes([len(data)]) + data


def check_restores(cluster: MixedCluster, upgraded: int, level: int) -> None:
    """A node of the old release may ignore the guard, but then reports no applied entries."""
    if level < RESTORE_LEVEL:
        return
    for node in cluster.nodes:
        key = f"/restored/{uuid.uuid4().hex}".encode()
        entries = [sized(b"\x0a" + sized(b"\x0a" + sized(key) + b"\x12" + sized(b"\x32" + sized(it))))
                   for it in (b"1", b"1", b"2")]
        first, retry, other = (
            json.loads(cluster.ask(node, "POST", "/v1/restore", it, {"caucus-restore-guard": "true"})[1]) for it in entries)
        if node == upgraded or "applied" in first:
            is_correct = retry["applied"] == [first["applied"][0] | {"existed": True}] and other.get("code") == "exists"
        else:
            is_correct = other.get("entries") == 1
        if not is_correct:
            raise Failed(f"node {node} answers guarded restores with {first}, {retry} and {other}")
    if level >= RELEASE_0_5_LEVEL - 1:
        check_runs(cluster, upgraded, level)
        check_skip(cluster, upgraded)


def check_skip(cluster: MixedCluster, node: int) -> None:
    """The skip of an import keeps the history of other keys, and every node can still read the holds."""
    begin = {"above": 0, "prefix": f"/skipped/{uuid.uuid4().hex}/"}
    before = cluster.call(node, "POST", "/v1/restore/begin", begin)["revision"]
    cluster.call(node, "POST", "/v1/restore/begin", begin | {"above": before + 1000})
    for other in cluster.nodes:
        cluster.call(other, "GET", "/v1/holds")
        cluster.call(other, "POST", "/v1/undo", {"prefix": "/restored/", "to_revision": before, "dry_run": True})


def check_runs(cluster: MixedCluster, node: int, level: int) -> None:
    """From level 13, the end of a run keeps the record of a later one."""
    for state, run in (("started", 1), ("started", 2), ("finished", 1)):
        cluster.call(node, "POST", "/v1/restore/state", {"state": state, "prefix": "/restored/", "run": run})
    left = cluster.call(node, "POST", "/v1/restore/state", {"state": "abandoned"})["prefixes"]
    if bool(left) != (level >= RELEASE_0_5_LEVEL):
        raise Failed(f"the unfinished restores at level {level} are {left}")
