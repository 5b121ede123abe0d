"""Clients of the API server that check its watches and lists under concurrent writes."""

import concurrent.futures
import json
import secrets
import threading
import time
from collections.abc import Callable
from typing import Any

from lib.pyharness.machine import note
from lib.pyharness.system import REQUEST_ERRORS, Failed
from long.applications.kube_apiserver import CONFIG_MAPS_PATH, PODS_PATH, ApiServer, pod_name

WRITE_PAUSE_S = 0.02
SECRETS_PATH = "/api/v1/namespaces/default/secrets"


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
