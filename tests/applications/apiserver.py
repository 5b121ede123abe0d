"""Runs a real kube-apiserver on Caucus with the pods of Kubernetes' largest cluster.

The API server must start, list every pod, and keep its watches through a compaction and the loss of each node: every
update arrives once and in order, and no watch cache is rebuilt. Under concurrent writes, no list may hold an object that
is newer than the list's resourceVersion.
With --split, the same must hold while the pods are split over six groups and merged again, and no update may fail meanwhile.
"""

import argparse
import base64
import concurrent.futures
import pathlib
import time
import urllib.error
import uuid
from collections.abc import Callable

from applications.kube_apiserver import PAGE_PODS, ApiServer, pod_name
from applications.kube_clients import ListCheck, Traffic
from harness import cli, machine, programs, report
from harness.cluster import Cluster
from harness.machine import note
from harness.system import NODES, REQUEST_ERRORS, Failed, tail

DIRECTORY = "/registry/pods/"
KEY_PREFIX = f"{DIRECTORY}default/"
SPLIT_GROUPS = 6
CLONES_PER_REQUEST = 64
# Longer than two progress notifications, so that the watches of idle resources have passed the compacted revision.
HISTORY_S = 12
OUTAGE_S = 3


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


def verified_list(server: ApiServer, count: int) -> str:
    """Lists all pods, checks their names, and returns the revision of the list."""
    names, revision = server.list_pods()
    if names != [pod_name(index) for index in range(count)]:
        raise Failed(f"the list has {len(names):,} pods, {len(set(names)):,} of them distinct, instead of {count:,}")
    return revision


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


def exercise(server: ApiServer, store: Cluster, count: int, record: Callable[[str, str], None]) -> None:
    begin = time.monotonic()
    revision = verified_list(server, count)
    record(f"list of all pods through the API server, in pages of {PAGE_PODS}", f"{time.monotonic() - begin:.1f} s")
    before = server.initializations()
    traffic = Traffic(server, count, revision)
    if server.options.split:
        split_and_merge(store, traffic, record)
    earlier, traffic.slowest_write_s = len(traffic.written), 0.0
    compact(store, traffic)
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


def measure(options: argparse.Namespace, directory: pathlib.Path) -> list[list[str]]:
    table = [["figure", "measured"]]

    def record(what: str, value: str) -> None:
        note(f"{what}: {value}")
        table.append([what, value])

    settings = [f"node.memory_bytes={2 << 30}", *([f"cluster.groups={SPLIT_GROUPS}"] if options.split else [])]
    with Cluster("caucus", directory, options.caucus, settings) as store:
        server = ApiServer(options, directory, store)
        with server:
            uid = server.create_template()
            lists = ListCheck(server).run(options.lists)
        record("lists during writes, none with an object above its resourceVersion", f"{lists:,}")
        if options.lists_only:
            return table
        record("stored pods", f"{options.pods:,} of {clone(store, uid, options.pods):,} bytes")
        begin = time.monotonic()
        with server:
            record("start of the API server, until it is ready and has cached all pods", f"{time.monotonic() - begin:.1f} s")
            try:
                exercise(server, store, options.pods, record)
            except (Failed, *REQUEST_ERRORS):
                note(f"the end of the API server's log:\n{tail(server.log)}")
                raise
    return table


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kube-apiserver", type=cli.executable, required=True, help="its binary; see docs/use/kubernetes.md")
    parser.add_argument("--pods", type=cli.positive, default=150_000, help="[150000]")
    parser.add_argument("--memory-gib", type=cli.positive, default=14, help="the API server's GOMEMLIMIT [14]")
    parser.add_argument("--split", action="store_true", help="also split the pods over six groups and merge them again")
    parser.add_argument("--lists", type=cli.positive, default=1000, help="the lists to check during writes [1000]")
    parser.add_argument("--lists-only", action="store_true", help="stop after these lists, before the pods are stored")
    parser.add_argument("--write", action="store_true", help="update docs/use/kubernetes.md")


def run(options: argparse.Namespace) -> int:
    if options.lists_only and options.write:
        raise cli.UsageError("--write requires a whole run, without --lists-only")
    version = programs.asked([str(options.kube_apiserver), "--version"]).strip().removeprefix("Kubernetes ")
    with cli.scratch(options) as directory:
        hardware = machine.hardware(directory, {"caucus": programs.commit(), "Kubernetes": version})
        table = measure(options, directory)
    print(report.plain(table))
    if options.write:
        page = programs.ROOT / "docs/use/kubernetes.md"
        report.write_section(page, "apiserver", report.conditions(hardware), report.markdown(table))
    return 0
