"""Five nodes of Caucus or etcd, each in its own network namespace, with default timeouts."""

import json
import pathlib
import subprocess
import time
import urllib.request
from collections.abc import Callable
from typing import Any, ClassVar

from bench.partial.network import Network
from lib.pyharness.cluster import PERMIT_CREATION
from lib.pyharness.system import REQUEST_ERRORS, Failed, System, fetch

NODES = range(1, 6)
CLIENT_PORT, PEER_PORT = 7400, 7401
RECOVERY_TIMEOUT_S = 120


def retry(what: str, attempt: Callable[[], object]) -> None:
    """Repeats an attempt until it returns a true value."""
    deadline, cause = time.monotonic() + RECOVERY_TIMEOUT_S, ""
    while time.monotonic() < deadline:
        try:
            if attempt():
                return
        except REQUEST_ERRORS as error:
            cause = f": {error}"
        time.sleep(0.25)
    raise Failed(f"timed out waiting for {what}{cause}")


class IsolatedSystem(System):
    """A cluster whose nodes can be cut off from each other."""

    # The parts that a node can play when a fault strikes it.
    ROLES: tuple[str, ...] = ()
    VARIABLES: ClassVar[dict[str, str]] = {}

    def __init__(self, name: str, directory: pathlib.Path, program: pathlib.Path, number: int) -> None:
        super().__init__(f"{name}-{number}", directory)
        self.program = program
        self.network = Network(number)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}

    def arguments(self, node: int) -> list[str]:
        raise NotImplementedError

    def is_healthy(self) -> bool:
        raise NotImplementedError

    def directories(self) -> list[str]:
        """Returns one directory for each group."""
        return [f"/partial-{number}/" for number in NODES]

    def choose(self, role: str) -> tuple[int, int]:
        """Returns a node in this role, and the other end of a link on which it depends."""
        raise NotImplementedError

    def start(self) -> None:
        for node in NODES:
            self.network.add(node)
            self.launch(node)
        self.await_health()

    def stop(self) -> None:
        try:
            super().stop()
        finally:
            self.network.close()

    def launch(self, node: int) -> None:
        self.spawn(f"n{node}", [*self.network.prefix(node), str(self.program), *self.arguments(node)], self.VARIABLES)
        self.nodes[node] = self.processes[-1]

    def await_health(self) -> None:
        retry(f"{self.name} to be healthy", self.is_healthy)

    def client(self, node: int) -> str:
        return f"{self.network.address(node)}:{CLIENT_PORT}"

    def peer(self, node: int) -> str:
        return f"{self.network.address(node)}:{PEER_PORT}"

    def request(self, path: str, body: object = None, node: int = 1) -> Any:
        data = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(f"http://{self.client(node)}{path}", data, 10) as response:
            return json.load(response)


class IsolatedCaucus(IsolatedSystem):
    """Five groups of three replicas. Nodes 1 to 3 form the placement group."""

    ROLES = ("oracle", "leader", "follower")
    CHECKS_EXITS = True
    # Like etcd in the comparison, the nodes use neither TLS nor authentication.
    VARIABLES: ClassVar[dict[str, str]] = {"CAUCUS_SECURITY_OPEN": "clients,peers", **PERMIT_CREATION}

    def arguments(self, node: int) -> list[str]:
        founders = ", ".join(f'{{ id = {member}, peer = "{self.peer(member)}" }}' for member in NODES[:3])
        self.directory.mkdir(parents=True, exist_ok=True)
        config = self.directory / f"n{node}.toml"
        config.write_text(
            f'[node]\nid = {node}\ndata_dir = "n{node}"\nthreads = 1\nmemory_bytes = {1 << 30}\n'
            f'[listen]\nclient = "{self.client(node)}"\npeer = "{self.peer(node)}"\n'
            f"[cluster]\ninitial_placement = [{founders}]\ninitial_nodes = {len(NODES)}\ngroups = {len(NODES)}\n"
            "[balance]\nauto = false\n")
        return ["server", "--config", str(config)]

    def is_healthy(self) -> bool:
        are_ready = all(fetch(f"http://{self.client(node)}/readyz") for node in NODES)
        return are_ready and self.request("/v1/cluster")["status"] == "healthy"

    def directories(self) -> list[str]:
        candidates = (f"/partial-{number}/" for number in range(100))
        return list({self.request(f"/v1/ring?key={directory}key")["group"]: directory for directory in candidates}.values())

    def choose(self, role: str) -> tuple[int, int]:
        """The oracle runs on node 1. The chosen node leads one data group, unless it is the follower."""
        victim = self.ROLES.index(role) + 1
        leaders, other = {0: 1}, 1 if role == "follower" else 0
        for group in self.request("/v1/groups"):
            nodes = [replica["node"] for replica in group["replicas"]]
            spared = [node for node in nodes if node not in (victim, 1)]
            if victim in nodes and not other:
                leaders[group["group"]], other = victim, spared[0]
            else:
                leaders[group["group"]] = other if other in spared else spared[0]
        for group, node in leaders.items():
            retry(f"node {node} to lead group {group}",
                  lambda: self.request(f"/v1/groups/{group}/transfer-leader", {"to": node}))  # noqa: B023 - called immediately
        return victim, other


class IsolatedEtcd(IsolatedSystem):
    """Its leader takes the part of the oracle's node."""

    ROLES = ("oracle", "follower")

    def arguments(self, node: int) -> list[str]:
        client, peer = f"http://{self.client(node)}", f"http://{self.peer(node)}"
        return ["--name", f"n{node}", "--data-dir", f"n{node}", "--listen-client-urls", client,
                "--advertise-client-urls", client, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                "--initial-cluster", ",".join(f"n{member}=http://{self.peer(member)}" for member in NODES)]

    def is_healthy(self) -> bool:
        return all('"true"' in fetch(f"http://{self.client(node)}/health") for node in NODES)

    def choose(self, role: str) -> tuple[int, int]:
        statuses = {node: self.request("/v3/maintenance/status", {}, node) for node in NODES}
        leader = next(node for node, status in statuses.items() if status["leader"] == status["header"]["member_id"])
        follower = leader % len(NODES) + 1
        return (leader, follower) if role == "oracle" else (follower, leader)
