"""Runs a real kube-apiserver on Caucus with the pods of Kubernetes' largest cluster.

The API server must start, list every pod, and keep its watches through a compaction and the loss of each node: every
update arrives once and in order, and no watch cache is rebuilt. Under concurrent writes, no list may hold an object that
is newer than the list's resourceVersion. From Kubernetes 1.37, Caucus's metrics must show that the API server used
RangeStream, both to fill its caches and for each page of an uncached list.
With --split, the same must hold while the pods are split over six groups and merged again, and no update may fail meanwhile.
"""

import argparse
import base64
import concurrent.futures
import math
import pathlib
import re
import time
import urllib.error
import uuid
from collections.abc import Callable

from lib.pyharness import cli, report
from lib.pyharness.cluster import Cluster, metric_sum
from lib.pyharness.machine import note
from lib.pyharness.system import NODES, REQUEST_ERRORS, Failed, tail
from long.applications import kube_release
from long.applications.kube_apiserver import PAGE_PODS, PODS_PATH, ApiServer, pod_name
from long.applications.kube_clients import ListCheck, Traffic

DIRECTORY = "/registry/pods/"
KEY_PREFIX = f"{DIRECTORY}default/"
SPLIT_GROUPS = 6
CLONES_PER_REQUEST = 64
# Longer than two progress notifications, so that the watches of idle resources have passed the compacted revision.
HISTORY_S = 12
OUTAGE_S = 3
# Kubernetes 1.37 enables the feature gate EtcdRangeStream by default.
RANGE_STREAM_MINOR_MIN = 37
RANGE_STREAMS = 'caucus_etcd_requests_total{call="RangeStream",code="Ok"}'


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def clone(store: Cluster, uid: str, count: int) -> int:
    """Copies the first pod through etcd's API, and returns its size. Names and uids keep their lengths in the protobuf."""
    stored = store.request("/v3/kv/range", {"key": encoded(f"{KEY_PREFIX}{pod_name(0)}".encode())})
    template = base64.b64decode(stored["kvs"][0]["value"])

    def put(name: str) -> object:
        value = template.replace(pod_name(0).encode(), name.encode()).replace(uid.encode(), str(uuid.uuid4()).encode())
        return {"request_put": {"key": encoded(f"{KEY_PREFIX}{name}".encode()), "value": encoded(value)}}

    def write(first: int) -> None:
        indexes = range(first, min(first + CLONES_PER_REQUEST, count))
        store.request("/v3/kv/txn", {"success": [put(pod_name(index)) for index in indexes]})

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(1, count, CLONES_PER_REQUEST)))
    return len(template)


def compact(store: Cluster, traffic: Traffic) -> None:
    """Compacts beyond the start of all watches, and checks that the older history is gone."""
    traffic.flow(1)
    revision = store.revision()
    traffic.flow(HISTORY_S)
    store.request("/v3/kv/compaction", {"revision": revision})
    try:
        store.request("/v3/kv/range", {"key": encoded(KEY_PREFIX.encode()), "revision": revision - 1})
    except urllib.error.HTTPError as error:
        if b"compacted" in error.read():
            return
    raise Failed(f"revision {revision - 1} was not compacted")


def verified_list(server: ApiServer, count: int, at: int | None = None) -> str:
    """Lists all pods, checks their names, and returns the revision of the list."""
    names, revision = server.list_pods(at)
    if names != [pod_name(index) for index in range(count)]:
        raise Failed(f"the list has {len(names):,} pods, {len(set(names)):,} of them distinct, instead of {count:,}")
    return revision


def range_streams(store: Cluster) -> int:
    return int(metric_sum(store.scrape(), re.escape(RANGE_STREAMS)))


def uncached_list(server: ApiServer, count: int, revision: int, record: Callable[[str, str], None]) -> int:
    """Lists all pods at a revision that precedes the watch cache, and returns the number of RangeStream calls."""
    before, begin = range_streams(server.store), time.monotonic()
    if (listed := verified_list(server, count, revision)) != str(revision):
        raise Failed(f"the list at revision {revision} has the resourceVersion {listed}")
    record("the same list at an older revision, which Caucus serves", f"{time.monotonic() - begin:.1f} s")
    return range_streams(server.store) - before


def split_and_merge(store: Cluster, traffic: Traffic, record: Callable[[str, str], None]) -> None:
    """Spreads the pods over all groups, and merges them again. The pods are listed after each change."""
    for command, expected in (("split", min(SPLIT_GROUPS, traffic.count)), ("merge", 1)):
        traffic.flow(1)
        begin = time.monotonic()
        store.command(command, DIRECTORY, "--wait")
        seconds = time.monotonic() - begin
        known = [one for one in store.request("/v1/splits")["directories"] if one["prefix"] == DIRECTORY]
        groups = len({part["group"] for part in known[0]["ranges"]}) if known else 1
        if groups != expected:
            raise Failed(f"the pods are in {groups} groups after the {command}, instead of {expected}")
        record(f"{command} of the pods, from start to completion", f"{seconds:.1f} s")
        verified_list(traffic.server, traffic.count)
    traffic.flow(1)
    if traffic.failed_writes:
        raise Failed(f"{traffic.failed_writes} updates failed during the split and the merge")
    record("updates during the split and the merge, none of which failed", f"{len(traffic.written):,}")
    record("slowest update during the split and the merge", f"{traffic.slowest_write_s:.2f} s")


def exercise(server: ApiServer, options: argparse.Namespace, uncached: int, record: Callable[[str, str], None]) -> int:
    """Returns the number of RangeStream calls for a list at the revision `uncached`."""
    store, count, begin = server.store, options.pods, time.monotonic()
    revision = verified_list(server, count)
    record(f"list of all pods through the API server, in pages of {PAGE_PODS}", f"{time.monotonic() - begin:.1f} s")
    streams = uncached_list(server, count, uncached, record)
    before = server.initializations()
    traffic = Traffic(server, count, revision)
    if options.split:
        split_and_merge(store, traffic, record)
    earlier, traffic.slowest_write_s = len(traffic.written), 0.0
    compact(store, traffic)
    if not server.is_expired(PODS_PATH, uncached):
        raise Failed(f"the API server still lists pods at the compacted revision {uncached}")
    note("compacted")
    # The API server does not reveal which node serves its watches, so each node is killed in turn.
    for node in range(1, NODES + 1):
        store.kill(node)
        traffic.flow(OUTAGE_S)
        note(f"node {node} was killed, and is ready {store.restart(node):.1f} s after its restart")
        traffic.flow(OUTAGE_S)
        server.check_memory()
    traffic.verify()
    updates = len(traffic.written) - earlier
    record("updates during the compaction and the outages, all delivered once and in order", f"{updates:,}")
    record("slowest of these updates", f"{traffic.slowest_write_s:.1f} s")
    if rebuilt := [labels for labels, times in server.initializations().items() if before.get(labels, "1") != times]:
        raise Failed(f"the API server listed again: {'; '.join(rebuilt)}")
    record("watch caches that were rebuilt", f"0 of {len(before)}")
    record("peak RSS of the API server", f"{server.rss_gib_max():.1f} GiB")
    record("peak RSS of a node", f"{store.rss_bytes_max() >> 20:,} MiB")
    return streams


def measure(options: argparse.Namespace, release: kube_release.Release, directory: pathlib.Path) -> list[list[str]]:
    table = [["figure", "measured"]]

    def record(what: str, value: str) -> None:
        note(f"{what}: {value}")
        table.append([what, value])

    settings = [f"node.memory_bytes={2 << 30}", *([f"cluster.groups={SPLIT_GROUPS}"] if options.split else [])]
    with Cluster("caucus", directory, options.caucus, settings) as store:
        server = ApiServer(release, store, options.memory_gib)
        with server:
            uid = server.create_template()
            lists = ListCheck(server).run(options.lists)
        record("lists during writes, none with an object above its resourceVersion", f"{lists:,}")
        if options.lists_only:
            return table
        record("stored pods", f"{options.pods:,} of {clone(store, uid, options.pods):,} bytes")
        # After one more write, the watch cache starts above this revision and cannot serve it.
        uncached = store.revision()
        store.request("/v3/kv/put", {"key": encoded(b"/marker")})
        before, begin = range_streams(store), time.monotonic()
        with server:
            record("start of the API server, until it is ready and has cached all pods", f"{time.monotonic() - begin:.1f} s")
            at_start = range_streams(store) - before
            try:
                in_list = exercise(server, options, uncached, record)
            except (Failed, *REQUEST_ERRORS):
                note(f"the end of the API server's log:\n{tail(server.log)}")
                raise
    record("`RangeStream` calls during the start; during the list at an older revision", f"{at_start:,}; {in_list:,}")
    pages = math.ceil(options.pods / PAGE_PODS)
    if release.minor >= RANGE_STREAM_MINOR_MIN and (not at_start or in_list < pages):
        raise Failed(f"Kubernetes {release.version} must use RangeStream, but {RANGE_STREAMS} rose by {at_start} during "
                     f"its start, and by {in_list} during a list of {pages} pages")
    return table


def add_arguments(parser: argparse.ArgumentParser) -> None:
    kube_release.add_arguments(parser)
    parser.add_argument("--pods", type=cli.positive, default=150_000, help="[150000]")
    parser.add_argument("--memory-gib", type=cli.positive, default=14, help="the API server's GOMEMLIMIT [14]")
    parser.add_argument("--split", action="store_true", help="also split the pods over six groups and merge them again")
    parser.add_argument("--lists", type=cli.positive, default=1000, help="the lists to check during writes [1000]")
    parser.add_argument("--lists-only", action="store_true", help="stop after these lists, before the pods are stored")


def run(options: argparse.Namespace) -> int:
    release = kube_release.select(options)
    with cli.scratch(options) as directory:
        table = measure(options, release, directory)
    print(report.plain(table))
    return 0
