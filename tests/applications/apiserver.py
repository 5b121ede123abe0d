#!/usr/bin/env python3
"""Runs a real kube-apiserver on Caucus with the pods of Kubernetes' largest cluster.

The API server must start, list every pod, and keep its watches through a compaction and the loss of each node: every
update arrives once and in order, and no watch cache is rebuilt. Under concurrent writes, no list may hold an object that
is newer than the list's resourceVersion. The exit code is 0 if all of that holds, and 1 otherwise.
With --split, the same must hold while the pods are split over six groups and merged again, and no update may fail meanwhile.
"""

import argparse
import base64
import concurrent.futures
import http.client
import json
import pathlib
import re
import secrets
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable, Iterator
from typing import Any

sys.dont_write_bytecode = True

import machine  # noqa: E402 - dont_write_bytecode must be set first
import programs  # noqa: E402 - dont_write_bytecode must be set first
import report  # noqa: E402 - dont_write_bytecode must be set first
from cluster import Cluster  # noqa: E402 - dont_write_bytecode must be set first
from machine import note  # noqa: E402 - dont_write_bytecode must be set first
from systems import HOST, NODES, Failed, System, free_ports, tail  # noqa: E402 - dont_write_bytecode must be set first

PODS_PATH = "/api/v1/namespaces/default/pods"
DIRECTORY = "/registry/pods/"
KEY_PREFIX = f"{DIRECTORY}default/"
SPLIT_GROUPS = 6
# Together with their managed fields, these make a stored pod of about 10 KB.
VARIABLES = 58
CLONES_PER_REQUEST = 64
PAGE_PODS = 500
TIMEOUT_S = 600
WRITE_PAUSE_S = 0.02
# Longer than two progress notifications, so that the watches of idle resources have passed the compacted revision.
HISTORY_S = 12
OUTAGE_S = 3
CONFIG_MAPS_PATH = "/api/v1/namespaces/default/configmaps"
SECRETS_PATH = "/api/v1/namespaces/default/secrets"
REQUEST_ERRORS = (OSError, http.client.HTTPException)


def pod_name(index: int) -> str:
    return f"pod-{index:08}"


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def fields(message: memoryview, wanted: int) -> Iterator[memoryview]:
    """The length-delimited fields of a protobuf message that have this number."""
    position = 0

    def varint() -> int:
        nonlocal position
        value = shift = 0
        while True:
            byte = message[position]
            value, shift, position = value | (byte & 0x7F) << shift, shift + 7, position + 1
            if byte < 0x80:
                return value

    while position < len(message):
        tag, value = varint(), varint()
        if tag & 7 == 2:
            position += value
            if tag >> 3 == wanted:
                yield message[position - value:position]


def text_field(message: memoryview, number: int) -> str:
    return bytes(next(fields(message, number), b"")).decode()


class ApiServer(System):
    """One kube-apiserver on loopback. It does not compact, because the test chooses the moment."""

    def __init__(self, options: argparse.Namespace, directory: pathlib.Path, store: Cluster) -> None:
        super().__init__("kube-apiserver", directory)
        self.options = options
        self.store = store
        self.token = secrets.token_hex()
        self.log = self.directory / "server.log"
        self.directory.mkdir()
        (self.directory / "tokens.csv").write_text(f"{self.token},bench,bench,system:masters\n")
        subprocess.run(["openssl", "genrsa", "-out", "accounts.key", "2048"], cwd=self.directory,
                       capture_output=True, check=True)

    def start(self) -> None:
        port = free_ports(1)[0]
        self.endpoints = [f"{HOST}:{port}"]
        self.spawn("server", [
            str(self.options.kube_apiserver), f"--bind-address={HOST}", f"--advertise-address={HOST}", f"--secure-port={port}",
            "--etcd-servers=" + ",".join(f"http://{endpoint}" for endpoint in self.store.endpoints),
            "--etcd-compaction-interval=0", "--cert-dir=certs", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
            "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
            f"--service-account-issuer=https://{HOST}", "--service-cluster-ip-range=10.0.0.0/24",
            "--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount",
        ], {"GOMEMLIMIT": f"{self.options.memory_gib}GiB"})
        self.wait_until(self.is_ready, self.log, TIMEOUT_S)

    def is_ready(self) -> bool:
        self.check_memory()
        try:
            self.read("/readyz")
            return any('resource="pods"' in labels for labels in self.initializations())
        except REQUEST_ERRORS:
            time.sleep(0.5)
            return False

    def check_memory(self) -> None:
        """Go's limit is a soft one, so the run ends before the API server exhausts the machine."""
        if self.processes[0].poll() is None and self.rss_gib_max() > 1.25 * self.options.memory_gib:
            raise Failed(f"the API server uses {self.rss_gib_max():.1f} GiB; raise --memory-gib or lower --pods")

    def rss_gib_max(self) -> float:
        return machine.peak_rss_bytes(self.processes[0].pid) / (1 << 30)

    def open(self, path: str, method: str = "GET", body: object = None, accept: str = "*/*") -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {self.token}", "accept": accept, "content-type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"https://{self.endpoints[0]}{path}", data, headers, method=method)
        context = ssl.create_default_context(cafile=self.directory / "certs/apiserver.crt")
        return urllib.request.urlopen(request, timeout=TIMEOUT_S, context=context)

    def read(self, path: str, method: str = "GET", body: object = None, accept: str = "*/*") -> bytes:
        with self.open(path, method, body, accept) as response:
            return bytes(response.read())

    def initializations(self) -> dict[str, str]:
        """The number of times that each resource's watch cache was initialized by a list."""
        pattern = r"^apiserver_watch_cache_initializations_total\{(.*)\} (\S+)$"
        return dict(re.findall(pattern, self.read("/metrics").decode(), re.MULTILINE))

    def create_template(self) -> str:
        """Creates the first pod, and returns its uid."""
        variables = [{"name": f"SERVICE_{number:03}_ENDPOINT", "value": f"https://{secrets.token_hex(16)}.svc.cluster.local:8443"}
                     for number in range(VARIABLES)]
        pod = {"metadata": {"name": pod_name(0)}, "spec": {"containers": [{"name": "app", "image": "app:1", "env": variables}]}}
        self.wait_until(lambda: b'"default"' in self.read("/api/v1/namespaces"), self.log)
        return str(json.loads(self.read(PODS_PATH, "POST", pod))["metadata"]["uid"])

    def list_pods(self) -> tuple[list[str], str]:
        """The names of all pods and the revision of the list. Protobuf keeps the cost of encoding low."""
        names, token = list[str](), ""
        while True:
            body = self.read(f"/api/v1/pods?limit={PAGE_PODS}&continue={token}", accept="application/vnd.kubernetes.protobuf")
            # Four magic bytes precede a runtime.Unknown, whose second field is the PodList.
            page = next(fields(memoryview(body)[4:], 2))
            names += [text_field(next(fields(pod, 1)), 1) for pod in fields(page, 2)]
            metadata = next(fields(page, 1))
            if not (token := text_field(metadata, 3)):
                return names, text_field(metadata, 2)
            self.check_memory()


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


class Traffic:
    """One writer that numbers its updates, and one watch of all pods that is never reopened."""

    def __init__(self, server: ApiServer, count: int, revision: str) -> None:
        self.server = server
        self.count = count
        self.written: list[tuple[str, str]] = []
        self.received: list[tuple[str, str]] = []
        self.slowest_write_s = 0.0
        self.failed_writes = 0
        self.watch_end: str | None = None
        self.stopping = threading.Event()
        stream = server.open(f"/api/v1/pods?watch=true&resourceVersion={revision}&timeoutSeconds=3600")
        threading.Thread(target=self.watch, args=(stream,), daemon=True).start()
        self.writer = threading.Thread(target=self.write, daemon=True)
        self.writer.start()

    def watch(self, stream: Any) -> None:
        try:
            for line in stream:
                event = json.loads(line)
                if event["type"] != "MODIFIED":
                    self.watch_end = f"unexpected event: {line[:300]!r}"
                    return
                metadata = event["object"]["metadata"]
                self.received.append((metadata["name"], metadata["resourceVersion"]))
            self.watch_end = "the API server closed it"
        except REQUEST_ERRORS as error:
            self.watch_end = str(error)

    def write(self) -> None:
        """A repeated patch changes nothing, so each update causes exactly one event even if its outcome was unknown."""
        while not self.stopping.wait(WRITE_PAUSE_S):
            name, begin = pod_name(secrets.randbelow(self.count)), time.monotonic()
            patch = {"metadata": {"annotations": {"update": str(len(self.written))}}}
            while True:
                try:
                    pod = json.loads(self.server.read(f"{PODS_PATH}/{name}", "PATCH", patch))
                    break
                except REQUEST_ERRORS as error:
                    self.failed_writes += 1
                    note(f"  repeating the update of {name}: {error}")
                    time.sleep(1)
            self.written.append((name, pod["metadata"]["resourceVersion"]))
            self.slowest_write_s = max(self.slowest_write_s, time.monotonic() - begin)

    def await_condition(self, what: str, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 120
        while self.watch_end is None and not condition():
            if time.monotonic() > deadline:
                raise Failed(f"no {what}: {len(self.written)} updates, {len(self.received)} events")
            time.sleep(0.1)
        if self.watch_end is not None:
            raise Failed(f"the watch ended: {self.watch_end}")

    def flow(self, seconds: float) -> None:
        """Waits at least this long, and until new updates have arrived."""
        expected = len(self.written) + 5
        time.sleep(seconds)
        self.await_condition("new events", lambda: len(self.received) >= expected)

    def verify(self) -> None:
        self.stopping.set()
        self.await_condition("last event", lambda: not self.writer.is_alive() and self.written[-1] in self.received)
        if self.received != self.written:
            lost = set(self.written) - set(self.received)
            raise Failed(f"{len(self.written)} updates and {len(self.received)} events differ; lost: {sorted(lost)[:5]}")


class ListCheck:
    """Lists ConfigMaps while clients update them.

    Updates of a Secret keep the store's revision ahead of the ConfigMaps' watch cache, so that each consistent list makes
    the API server request a progress notification.
    """

    def __init__(self, server: ApiServer) -> None:
        self.server = server
        self.stopping = threading.Event()
        # The resourceVersion of the last acknowledged update of each object.
        self.acknowledged: dict[str, dict[str, int]] = {CONFIG_MAPS_PATH: {}, SECRETS_PATH: {}}
        self.list_versions: list[int] = []
        self.wrong: list[str] = []

    def write(self, path: str, name: str) -> None:
        self.server.read(path, "POST", {"metadata": {"name": name}})
        while not self.stopping.wait(WRITE_PAUSE_S):
            patch = {"metadata": {"annotations": {"update": secrets.token_hex()}}}
            written = json.loads(self.server.read(f"{path}/{name}", "PATCH", patch))
            self.acknowledged[path][name] = int(written["metadata"]["resourceVersion"])

    def read(self, consistent: bool) -> None:
        while not self.stopping.wait(WRITE_PAUSE_S):
            before = dict(self.acknowledged[CONFIG_MAPS_PATH])
            listed = json.loads(self.server.read(CONFIG_MAPS_PATH + ("" if consistent else "?resourceVersion=0")))
            version = int(listed["metadata"]["resourceVersion"])
            objects = {item["metadata"]["name"]: int(item["metadata"]["resourceVersion"]) for item in listed["items"]}
            self.list_versions.append(version)
            if newer := {name: at for name, at in objects.items() if at > version}:
                self.wrong.append(f"the list at {version} holds the newer objects {newer}")
            elif consistent and (missed := {name: at for name, at in before.items() if objects.get(name, 0) < at}):
                self.wrong.append(f"the consistent list at {version} lacks the acknowledged updates {missed}")

    def run(self, count: int) -> int:
        """Checks at least this many lists, and returns their number."""
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            try:
                clients = [pool.submit(self.write, CONFIG_MAPS_PATH, f"map-{number}") for number in range(3)]
                clients.append(pool.submit(self.write, SECRETS_PATH, "secret"))
                clients += [pool.submit(self.read, consistent) for consistent in (True, True, False)]
                while len(self.list_versions) < count and not any(client.done() for client in clients):
                    time.sleep(0.1)
            finally:
                self.stopping.set()
        for client in clients:
            client.result()
        if self.wrong:
            raise Failed(f"{len(self.wrong)} of {len(self.list_versions)} lists are wrong: {'; '.join(self.wrong[:3])}")
        if len(set(self.list_versions)) < count // 20:
            raise Failed(f"{count} lists had only {len(set(self.list_versions))} versions, so too few writes were concurrent")
        return len(self.list_versions)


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


def run(options: argparse.Namespace, directory: pathlib.Path) -> list[list[str]]:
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


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("caucus", type=pathlib.Path, help="the binary")
    parser.add_argument("--kube-apiserver", type=pathlib.Path, required=True, help="its binary; see docs/use/kubernetes.md")
    parser.add_argument("--pods", type=int, default=150_000, help="[150000]")
    parser.add_argument("--memory-gib", type=int, default=14, help="the API server's GOMEMLIMIT [14]")
    parser.add_argument("--data-dir", type=pathlib.Path, default=programs.ROOT / "target/bench", help="a directory on a disk")
    parser.add_argument("--split", action="store_true", help="also split the pods over six groups and merge them again")
    parser.add_argument("--lists", type=int, default=1000, help="the number of lists to check during writes [1000]")
    parser.add_argument("--lists-only", action="store_true", help="stop after these lists, before the pods are stored")
    parser.add_argument("--write", action="store_true", help="update docs/use/kubernetes.md")
    options = parser.parse_args()
    if min(options.pods, options.memory_gib, options.lists) < 1:
        parser.error("--pods, --memory-gib and --lists must be at least 1")
    if options.lists_only and options.write:
        parser.error("--write requires a whole run, without --lists-only")
    options.caucus, options.kube_apiserver = options.caucus.resolve(), options.kube_apiserver.resolve()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        version = programs.asked([str(options.kube_apiserver), "--version"]).strip().removeprefix("Kubernetes ")
        options.data_dir.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="apiserver-", dir=options.data_dir.resolve()) as directory:
            hardware = machine.hardware(pathlib.Path(directory), {"caucus": programs.version("caucus"), "Kubernetes": version})
            table = run(options, pathlib.Path(directory))
    except (Failed, subprocess.SubprocessError, *REQUEST_ERRORS) as error:
        print(f"apiserver: {error}", file=sys.stderr)
        return 1
    print(report.plain(table))
    if options.write:
        report.write_table(programs.ROOT / "docs/use/kubernetes.md", "apiserver", report.conditions(hardware), table)
    return 0


if __name__ == "__main__":
    sys.exit(main())
