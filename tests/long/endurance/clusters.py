"""Nodes with TLS, each in its own network namespace, and their clients."""

import http.client
import json
import pathlib
import random
import ssl
from collections.abc import Iterator, Sequence
from typing import Any

from bench.partial.network import Network
from lib.pyharness.cluster import ALL_ROLES, PERMIT_CREATION, Cluster
from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import REQUEST_ERRORS, Failed
from suites.standby.stores import PASSWORD

PORTS = {"client": 7400, "peer": 7401, "zookeeper": 7402, "probes": 7404}
TIMEOUT_S = 15
# Caches and logs are small, so that the paced load fills them in the first quarter of an hour. All windows and caps that
# can refuse a request keep their defaults.
SMALL_SETTINGS = (
    f"node.memory_bytes={512 * MEBIBYTE}", f"storage.block_cache_bytes={4 * MEBIBYTE}", f"storage.read_cache_bytes={MEBIBYTE}",
    f"storage.write_buffer_bytes={MEBIBYTE}", f"storage.write_buffers_bytes={4 * MEBIBYTE}", f"raft.log_bytes_max={MEBIBYTE}",
    f"raft.log_bytes_kept={MEBIBYTE // 8}", f"raft.tail_bytes_max={MEBIBYTE // 8}",
    "raft.election_timeout_ms_min=1200", "raft.election_timeout_ms_max=1500", "cluster.vnodes=64", "node.threads=4",
    "tls.cert=../tls/node.crt", "tls.key=../tls/node.key", "tls.peers=only", "tls.peer_cert=../tls/node.crt",
    "tls.peer_key=../tls/node.key", "tls.peer_ca=../tls/ca.crt")


class Unavailable(Failed):
    """A request has failed, and its outcome is unknown."""


class SecureCluster(Cluster):
    """`hosts` has the number of each node in the network. Only the main thread may start nodes, which die with their thread."""

    def __init__(self, name: str, directory: pathlib.Path, binary: pathlib.Path, network: Network, hosts: Sequence[int],
                 settings: Sequence[str]) -> None:
        super().__init__(name, directory, binary, settings, [ALL_ROLES] * len(hosts))
        self.network, self.hosts, self.ca = network, hosts, directory / "tls/ca.crt"
        self.listeners = {kind: [f"{network.address(host)}:{port}" for host in hosts] for kind, port in PORTS.items()}
        self.endpoints, self.peers = self.listeners["client"], self.listeners["peer"]
        self.has_users = False
        # The source of each process's pause seed.
        self.pauses: random.Random | None = None

    @property
    def urls(self) -> str:
        return ",".join(f"https://{endpoint}" for endpoint in self.endpoints)

    def start(self) -> None:
        self.directory.mkdir()
        for node, host in enumerate(self.hosts, 1):
            self.network.add(host)
            self.configure(node)
        self.restart(*range(1, len(self.hosts) + 1))

    def spawn(self, node: str, command: list[str], environment: dict[str, str] | None = None) -> pathlib.Path:
        prefix = self.network.prefix(self.hosts[int(node.removeprefix("n")) - 1])
        pauses = {"CAUCUS_PAUSES": str(self.pauses.getrandbits(32))} if self.pauses else {}
        # The run creates the users and enables authentication itself, and a standby copies them.
        variables = {"CAUCUS_SECURITY_OPEN": "clients", **PERMIT_CREATION, **pauses, **(environment or {})}
        return super().spawn(node, [*prefix, *command], variables)

    def await_ready(self, node: int, endpoint: str) -> None:
        super().await_ready(node, self.listeners["probes"][node - 1])

    def command_line(self, *arguments: object) -> list[str]:
        return [str(self.binary), *map(str, arguments), "--timeout", str(TIMEOUT_S), "--endpoints", self.urls, "-o", "json",
                "--cacert", str(self.ca), *["--user", f"root:{PASSWORD}"] * self.has_users]

    def fewest_pauses(self) -> int:
        return min(log.read_bytes().count(b"pause of ") for log in self.directory.glob("n*.log"))


class Client:
    """One thread's connection. It moves to a random node after a failure, and now and then without one."""

    def __init__(self, cluster: SecureCluster, user: str) -> None:
        self.cluster, self.user, self.token = cluster, user, ""
        self.context = ssl.create_default_context(cafile=cluster.ca)
        self.connection: http.client.HTTPSConnection | None = None

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def send(self, path: str, body: object, method: str = "POST", idempotency_key: str = "") -> Iterator[bytes]:
        if not self.connection or random.random() < 0.05:
            self.close()
            endpoint = random.choice(self.cluster.endpoints)
            self.connection = http.client.HTTPSConnection(endpoint, timeout=TIMEOUT_S, context=self.context)
        headers = {"authorization": self.token if path.startswith("/v3") else f"Bearer {self.token}"} if self.token else {}
        headers |= {"idempotency-key": idempotency_key} if idempotency_key else {}
        subject = f"{path} on {self.connection.host}"
        try:
            self.connection.request(method if body else "GET", path, json.dumps(body).encode() if body else None, headers)
            with self.connection.getresponse() as response:
                if response.status >= 300:
                    self.token = "" if response.status == 401 else self.token
                    raise http.client.HTTPException(response.status, response.read().decode())
                yield from response if path == "/v3/watch" else [response.read()]
        except REQUEST_ERRORS as error:
            self.close()
            raise Unavailable(f"{subject}: {error!r}") from error

    def stream(self, path: str, body: object = None, method: str = "POST", idempotency_key: str = "") -> Iterator[bytes]:
        """Sends a request once. Yields the lines of a watch, or else the whole body."""
        if not self.token:
            (session,) = self.send("/v3/auth/authenticate", {"name": self.user, "password": PASSWORD})
            self.token = json.loads(session)["token"]
        return self.send(path, body, method, idempotency_key)

    def call(self, path: str, body: object = None, method: str = "POST", idempotency_key: str = "") -> Any:
        return json.loads(b"".join(self.stream(path, body, method, idempotency_key)) or "null")
