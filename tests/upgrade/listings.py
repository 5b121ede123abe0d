"""Checks lease listings, lease comparisons and paged counts through every node, while their vnode moves."""

import contextlib
import itertools
import json
import subprocess
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from lib.pyharness.cluster import COMMAND_TIMEOUT_S
from lib.pyharness.system import Failed
from upgrade.cluster import MixedCluster, expect
from upgrade.leases import LONG_TTL_S
from upgrade.transfers import PAUSE_S, encoded, put

# The purge of these keys takes several entries.
KEYS = 2500
KEYS_PER_TXN = 100
PAGE = 500


class ListedVnode:
    """A vnode with a large directory, and with a lease that has a key in every group."""

    def __init__(self, cluster: MixedCluster, node: int) -> None:
        self.cluster, self.node = cluster, node
        self.prefix = f"/listed-{uuid.uuid4().hex}/"
        self.vnode: int = cluster.request(f"/v1/ring?key={self.prefix}0")["vnode"]
        self.lease = str(cluster.request("/v1/ring")["vnodes"] * cluster.revision() + self.vnode)
        cluster.call(node, "POST", "/v3/lease/grant", {"ID": self.lease, "TTL": LONG_TTL_S})
        self.spread = cluster.key_per_group()
        names = [encoded(f"{self.prefix}{number:05}") for number in range(KEYS + 1)]
        self.attached = sorted([names[0], *map(encoded, self.spread.values())])
        for first in range(0, KEYS, KEYS_PER_TXN):
            self.write([put(name, 0, 0) for name in names[first:first + KEYS_PER_TXN]])
        before = self.attach(self.attached, self.lease)
        self.write([{"requestDeleteRange": {"key": names[-4], "range_end": names[-1]}}, put(names[-1], 0, 0)])
        self.names_at = {before: names[:-1], 0: names[:-4] + names[-1:]}

    def write(self, operations: list[dict[str, Any]]) -> int:
        return int(self.cluster.etcd(self.node, "txn", {"success": operations})["header"]["revision"])

    def attach(self, names: list[str], lease: str) -> int:
        return self.write([{"requestPut": {"key": name, "lease": lease}} for name in names])

    def check_pages(self, node: int) -> None:
        for revision, names in self.names_at.items():
            for first in range(0, len(names), PAGE):
                page = self.cluster.etcd(node, "range", {"key": names[first], "range_end": encoded(self.prefix + "~"),
                                                         "limit": PAGE, "revision": revision, "keys_only": True})
                what = f"the page from key {first} at revision {revision} through node {node}"
                expect(f"the count of {what}", int(page["count"]), len(names) - first)
                if [pair["key"] for pair in page["kvs"]] != names[first:first + PAGE]:
                    raise Failed(f"{what} has the wrong keys")

    def check_listings(self, node: int) -> None:
        leases = self.cluster.call(node, "POST", "/v3/lease/leases", {}).get("leases", [])
        expect(f"the lease's entries in the list of node {node}", leases.count({"ID": self.lease}), 1)
        shown = self.cluster.call(node, "POST", "/v3/lease/timetolive", {"ID": self.lease, "keys": True})
        expect(f"the lease's keys through node {node}", sorted(shown.get("keys", [])), self.attached)

    def has_lease(self, node: int, names: list[str], lease: str) -> bool:
        """Both branches write, so that every replica evaluates the comparisons."""
        compares = [{"key": name, "target": "LEASE", "lease": lease} for name in names]
        branches = {branch: [{"requestPut": {"key": name, "value": encoded(branch), "ignore_lease": True}} for name in names]
                    for branch in ("success", "failure")}
        return bool(self.cluster.etcd(node, "txn", {"compare": compares, **branches}).get("succeeded"))

    def check_comparisons(self, node: int) -> None:
        for names, lease in itertools.product((self.attached[:1], self.attached), (self.lease, "0")):
            expect(f"a comparison with lease {lease} through node {node}", self.has_lease(node, names, lease), lease != "0")

    def check_negative_lease(self) -> None:
        lease, names = f"-{self.lease}", [encoded(f"{name}-negative") for name in self.spread.values()]
        self.cluster.call(self.node, "POST", "/v3/lease/grant", {"ID": lease, "TTL": LONG_TTL_S})
        self.attach(names, lease)
        for node, compared in itertools.product(self.cluster.nodes, (names[:1], names)):
            expect(f"a comparison with a negative lease through node {node}", self.has_lease(node, compared, lease), True)
        self.cluster.call(self.node, "POST", "/v3/lease/revoke", {"ID": lease})

    @contextlib.contextmanager
    def checked(self) -> Iterator[None]:
        """Runs the checks during a block and after it."""
        stopped = threading.Event()

        def run(node: int) -> None:
            is_last = False
            while not is_last:
                is_last = stopped.wait(PAUSE_S)
                self.check_pages(node)
                self.check_comparisons(node)
                self.check_listings(node)

        with ThreadPoolExecutor() as pool:
            readers = pool.map(run, self.cluster.nodes)
            try:
                yield
            finally:
                stopped.set()
            list(readers)


def check_listings(cluster: MixedCluster, node: int) -> None:
    """Moves a vnode away and back, and then compares the replicas of all groups."""
    listed = ListedVnode(cluster, node)
    listed.check_negative_lease()
    (source,) = cluster.owners(listed.vnode)
    for group in (min(listed.spread.keys() - {source}), source):
        with listed.checked():
            cluster.move(node, listed.vnode, group)
    cluster.call(node, "POST", "/v3/lease/revoke", {"ID": listed.lease})
    compare_replicas(cluster)


def compare_replicas(cluster: MixedCluster) -> None:
    """Digests of different releases are incomparable, so a divergence appears once all nodes run the same release."""
    if len({it["release"] for it in json.loads(cluster.command("node", "list", "-o", "json"))}) == 1:
        cluster.command("group", "verify")
        return
    done = subprocess.run(cluster.command_line("group", "verify", "-o", "json"), stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, timeout=COMMAND_TIMEOUT_S, check=False)
    results = {(it["result"], it["detail"]) for it in json.loads(done.stdout)}
    detail = "the replicas run different releases or own different vnodes"
    expect("the check of mixed releases", results, {("incomplete", detail)})
