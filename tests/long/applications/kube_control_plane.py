"""The parts of a control plane with several API servers: a load balancer, a controller manager, and clients that retry."""

import contextlib
import http
import json
import pathlib
import select
import socket
import socketserver
import threading
import time
import urllib.error
from typing import Any

from lib.pyharness.system import HOST, REQUEST_ERRORS, Failed, System
from long.applications.kube_apiserver import CONFIG_MAPS_PATH, ApiServer

LEADER_LEASE_PATH = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"
WRITERS = 2
WATCHERS = 2
WRITE_PAUSE_S = 0.05
RETRY_PAUSE_S = 0.1
# The renew deadline of a controller manager. A longer outage is visible despite retries.
RETRY_LIMIT_S = 10


class LoadBalancer(socketserver.ThreadingTCPServer):
    """Forwards each connection to the next of the `backends`."""

    daemon_threads = True

    def __init__(self, backends: list[str]) -> None:
        super().__init__((HOST, 0), socketserver.BaseRequestHandler)
        self.backends = backends
        self.connections = 0
        self.endpoint = f"{HOST}:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        self.connections += 1
        backends = self.backends
        port = int(backends[self.connections % len(backends)].rsplit(":", 1)[1])
        with contextlib.suppress(OSError), socket.create_connection((HOST, port)) as backend:
            for side in (request, backend):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                for readable in select.select([request, backend], [], [])[0]:
                    if not (data := readable.recv(1 << 16)):
                        return
                    (backend if readable is request else request).sendall(data)

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()


class ControllerManager(System):
    """A kube-controller-manager with leader election, which runs the controller of ReplicaSets."""

    def __init__(self, binary: pathlib.Path, server: ApiServer, endpoint: str) -> None:
        super().__init__("kube-controller-manager", server.directory)
        self.binary = binary
        self.server = server
        self.endpoint = endpoint

    def start(self) -> None:
        cluster = {"server": f"https://{self.endpoint}", "certificate-authority": str(self.server.certificate)}
        self.directory.mkdir()
        (self.directory / "kubeconfig").write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.server.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
        log = self.spawn("manager", [str(self.binary), "--kubeconfig=kubeconfig", "--secure-port=0",
                                     "--controllers=replicaset"])
        self.wait_until(self.is_elected, log)

    def is_elected(self) -> bool:
        with contextlib.suppress(urllib.error.HTTPError):
            return bool(self.lease().get("holderIdentity"))
        return False

    def lease(self) -> dict[str, Any]:
        return dict(json.loads(self.server.read(LEADER_LEASE_PATH, endpoint=self.endpoint))["spec"])

    def term(self) -> tuple[object, ...]:
        """Identifies the current leadership. A controller manager exits when it loses its lease."""
        if self.processes[0].poll() is not None:
            raise Failed("the controller manager has exited")
        lease = self.lease()
        return lease["holderIdentity"], lease["acquireTime"], lease.get("leaseTransitions")


class RetryingClients:
    """Writers that create ConfigMaps, and watchers that resume after their last event. None of them lists again."""

    def __init__(self, server: ApiServer, endpoint: str) -> None:
        self.server = server
        self.endpoint = endpoint
        # The resourceVersion and the name of each acknowledged write, and of each watcher's events.
        self.written: list[tuple[int, str]] = []
        self.received: list[list[tuple[int, str]]] = [[] for _ in range(WATCHERS)]
        self.retries = 0
        self.slowest_write_s = 0.0
        self.failures: list[str] = []
        self.stopping = threading.Event()
        self.closed = threading.Event()
        first = int(json.loads(server.read(CONFIG_MAPS_PATH))["metadata"]["resourceVersion"])
        for events in self.received:
            threading.Thread(target=self.watch, args=(first, events), daemon=True).start()
        self.writers = [threading.Thread(target=self.write, args=(number,), daemon=True) for number in range(WRITERS)]
        for writer in self.writers:
            writer.start()

    def create(self, name: str, is_repeated: bool) -> Any:
        try:
            return json.loads(self.server.read(CONFIG_MAPS_PATH, "POST", {"metadata": {"name": name}}, endpoint=self.endpoint))
        except urllib.error.HTTPError as error:
            # An earlier attempt with an unknown outcome has succeeded.
            if is_repeated and error.code == http.HTTPStatus.CONFLICT:
                return json.loads(self.server.read(f"{CONFIG_MAPS_PATH}/{name}", endpoint=self.endpoint))
            raise

    def write(self, writer: int) -> None:
        number, begin, is_repeated = 0, time.monotonic(), False
        while not self.failures and (is_repeated or not self.stopping.is_set()):
            name = f"map-{writer}-{number}"
            try:
                created = self.create(name, is_repeated)
            except REQUEST_ERRORS as error:
                is_final = isinstance(error, urllib.error.HTTPError) and error.code < 500 and error.code != 429
                if is_final or time.monotonic() - begin > RETRY_LIMIT_S:
                    self.failures.append(f"the creation of {name} failed: {error}")
                self.retries, is_repeated = self.retries + 1, True
                time.sleep(RETRY_PAUSE_S)
                continue
            self.written.append((int(created["metadata"]["resourceVersion"]), name))
            self.slowest_write_s = max(self.slowest_write_s, time.monotonic() - begin)
            time.sleep(WRITE_PAUSE_S)
            number, begin, is_repeated = number + 1, time.monotonic(), False

    def watch(self, first: int, events: list[tuple[int, str]]) -> None:
        while not self.failures and not self.closed.wait(RETRY_PAUSE_S):
            path = f"{CONFIG_MAPS_PATH}?watch=true&resourceVersion={events[-1][0] if events else first}"
            with contextlib.suppress(*REQUEST_ERRORS), self.server.open(path, endpoint=self.endpoint) as stream:
                for line in stream:
                    if not line.endswith(b"\n"):
                        break
                    event = json.loads(line)
                    if event["type"] != "ADDED":
                        self.failures.append(f"a watch received {line[:300]!r}")
                        return
                    metadata = event["object"]["metadata"]
                    events.append((int(metadata["resourceVersion"]), metadata["name"]))

    def await_events(self, count: int) -> None:
        """Waits until each watcher has received this many events in all."""
        deadline = time.monotonic() + 60
        while not self.failures and min(map(len, self.received)) < count:
            if time.monotonic() > deadline:
                raise Failed(f"{len(self.written)} writes, and the watchers have {list(map(len, self.received))} events")
            time.sleep(0.1)
        if self.failures:
            raise Failed(self.failures[0])

    def finish(self) -> list[tuple[int, str]]:
        """Stops the writers, checks the watches, and returns the acknowledged writes in order."""
        self.stopping.set()
        for writer in self.writers:
            writer.join()
        self.await_events(len(self.written))
        written = sorted(self.written)
        for events in self.received:
            if events != written:
                raise Failed(f"a watch differs from the {len(written)} writes in {sorted(set(events) ^ set(written))[:5]}")
        if self.slowest_write_s > RETRY_LIMIT_S:
            raise Failed(f"a write took {self.slowest_write_s:.1f} s")
        return written

    def close(self) -> None:
        self.stopping.set()
        self.closed.set()
