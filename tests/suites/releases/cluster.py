"""Three nodes at the addresses that a fixture's cluster map contains."""

import contextlib
import json
import pathlib
import signal
import socket
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from typing import Any

from lib.pyharness.cluster import REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.system import HOST, NODES, START_TIMEOUT_S, Failed, await_condition, fetch, tail
from suites.releases.fixture import Exchange
from upgrade.znodes import GET_DATA, Session

GET_ACL, GET_CHILDREN_WITH_STAT = 6, 12
# `tests/src/ports.rs` divides the ports into ranges of this length. A test reserves a range by listening on its last port.
PORT_RANGE = 200
RESERVATION_TIMEOUT_S = 900
# Keys in this many directories reach every group.
DIRECTORIES = 24
ALL_NODES = range(1, NODES + 1)


class ReleaseCluster(Cluster):
    """The cluster has the name and the port layout of `caucus dev`."""

    def __init__(self, name: str, directory: pathlib.Path, binary: pathlib.Path, port: int, settings: Sequence[str] = (),
                 first_nodes: Sequence[int] = ALL_NODES) -> None:
        super().__init__(name, directory, binary, ["cluster.name=dev", "node.threads=1", *settings], protocols=["zookeeper"])
        self.port = port
        self.first_nodes = first_nodes
        # The format levels in the first responses of the nodes that have started last.
        self.first_levels: set[int] = set()
        self.reservation = contextlib.ExitStack()
        self.listeners = {kind: [f"{HOST}:{port + 10 * index + offset}" for index in range(NODES)]
                          for offset, kind in enumerate(self.listeners)}
        self.endpoints, self.peers = self.listeners["client"], self.listeners["peer"]

    def reserve_ports(self) -> bool:
        last = self.port - self.port % PORT_RANGE + PORT_RANGE - 1
        with contextlib.suppress(OSError):
            for port in range(self.port, self.port + 10 * NODES):
                socket.create_server((HOST, port)).close()
            self.reservation.enter_context(socket.create_server((HOST, last)))
            return True
        return False

    def start(self) -> None:
        await_condition(f"free ports from {self.port}", self.reserve_ports, RESERVATION_TIMEOUT_S)
        self.directory.mkdir(exist_ok=True)
        for node in ALL_NODES:
            self.configure(node)
        self.restart(*self.first_nodes)

    def stop(self) -> None:
        with self.reservation:
            super().stop()

    def restart(self, *nodes: int) -> float:
        """Also sets `first_levels`. A node reports a level as soon as it has a cluster map, which precedes its readiness."""
        begin = time.monotonic()
        for node in nodes:
            self.launch(node)
        levels: dict[int, int] = {}
        while silent := [node for node in nodes if node not in levels]:
            for node in silent:
                if body := fetch(f"http://{self.endpoints[node - 1]}/v1/cluster"):
                    levels[node] = json.loads(body)["level"]
                elif self.nodes[node].poll() is not None or time.monotonic() > begin + START_TIMEOUT_S:
                    raise Failed(f"node {node} of {self.name} failed to start:\n{tail(self.directory / f'n{node}.log')}")
            time.sleep(0.02)
        self.first_levels = set(levels.values())
        for node in nodes:
            self.await_ready(node, self.endpoints[node - 1])
        return time.monotonic() - begin

    def launch_all(self) -> None:
        self.restart(*ALL_NODES)

    def kill_all(self, sign: signal.Signals) -> None:
        for node in list(self.nodes):
            self.kill(node, sign)

    def exchange(self, method: str, path: str, body: object = None, idempotency_key: str = "", node: int = 1) -> Exchange:
        """Sends a string as text, and any other body as JSON. A repeatable request is retried during an election."""
        headers = {"content-type": "text/plain" if isinstance(body, str) else "application/json"}
        headers |= {"idempotency-key": idempotency_key} if idempotency_key else {}
        data = None if body is None else (body if isinstance(body, str) else json.dumps(body)).encode()
        request = urllib.request.Request(f"http://{self.endpoints[node - 1]}{path}", data, headers, method=method)
        deadline = time.monotonic() + (REQUEST_TIMEOUT_S if method == "GET" or idempotency_key else 0)
        while True:
            try:
                response = urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_S)
            except urllib.error.HTTPError as error:
                response = error
            with response:
                if response.status not in (503, 504) or time.monotonic() > deadline:
                    return Exchange(method=method, path=path, body=body, idempotency_key=idempotency_key,
                                    status=response.status, response=json.loads(response.read() or "null"))
            time.sleep(0.1)

    def call(self, method: str, path: str, body: object = None, idempotency_key: str = "") -> Exchange:
        """Sends a request that must succeed."""
        exchange = self.exchange(method, path, body, idempotency_key, min(self.nodes))
        if exchange["status"] >= 300:
            raise Failed(f"{self.name}: {method} {path} failed: {exchange['response']}")
        return exchange

    def get(self, path: str) -> Any:
        return self.call("GET", path)["response"]

    def write_keyed(self, stage: str) -> list[Exchange]:
        """Increments a key in every group, and commits a transaction across them. A listing of the results comes last."""
        # The first two segments of a key select its group.
        prefix = f"/etcd/{stage}-"
        writes = [self.call("POST", f"/v1/kv/{prefix.replace('/', '%2F')}{number}%2Fcount/increment", {"by": number + 1},
                            f"{stage}-{number}") for number in range(DIRECTORIES)]
        puts = [{"put": {"key": f"{prefix}{number}/txn", "value": stage}} for number in range(DIRECTORIES)]
        return [*writes, self.call("POST", "/v1/txn", {"then": puts}, stage), self.call("GET", f"/v1/kv?prefix={prefix}")]

    def read_znodes(self) -> list[str]:
        """Returns the data, children, ACL and stats of the fixture's znodes, in hexadecimal."""
        reads = [(GET_DATA, b"/kafka", b"\0"), (GET_CHILDREN_WITH_STAT, b"/kafka", b"\0"),
                 (GET_ACL, b"/kafka/seq-0000000001", b"")]
        with contextlib.ExitStack() as stack:
            session = Session(self.listeners["zookeeper"][min(self.nodes) - 1], stack)
            return [session.call(*read).hex() for read in reads]
