"""The systems that Caucus is compared with. Each has three nodes by default.

Every node writes to the same disk with its default durability: all systems sync the log before they respond.
"""

import pathlib
import socket

from lib.pyharness.system import HOST, NODES, System, fetch, free_ports

# The layouts of Caucus. They restore the server's defaults for the settings that `Cluster` changes.
DEFAULT_SETTINGS = ["balance.auto=true", "node.memory_bytes=0"]
ONE_GROUP_SETTINGS = [*DEFAULT_SETTINGS, "cluster.groups=1"]


class Etcd(System):
    """etcd with default settings, or tuned as its documentation recommends. gRPC and the JSON gateway share a port."""

    # Trades memory for fewer snapshots and fewer garbage collections.
    TUNING = ("--snapshot-count", "100000")
    COLLECT_PERCENT = "400"
    # Large values exceed the default quota of 2 GiB. The comparison is of speed, so the quota must not end a run.
    LARGE_QUOTA_BYTES = 64 << 30

    def __init__(self, name: str, directory: pathlib.Path, program: pathlib.Path, tuned: bool = False,
                 quota_bytes: int | None = None, members: int = NODES, threads: int = 0) -> None:
        super().__init__(name, directory)
        self.quota = ["--quota-backend-bytes", str(quota_bytes)] if quota_bytes else []
        self.program = program
        self.tuned = tuned
        self.members = members
        self.threads = threads

    def start(self) -> None:
        ports = free_ports(2 * self.members)
        clients, peers = ports[:self.members], ports[self.members:]
        advertised = [f"http://{self.advertise(f'{HOST}:{peer}')}" for peer in peers]
        cluster = ",".join(f"n{i}={url}" for i, url in enumerate(advertised))
        environment = {"GOGC": self.COLLECT_PERCENT} if self.tuned else {}
        environment |= {"GOMAXPROCS": str(self.threads)} if self.threads else {}
        for i in range(self.members):
            client, peer = f"http://{HOST}:{clients[i]}", f"http://{HOST}:{peers[i]}"
            log = self.spawn(f"n{i}", [
                str(self.program), "--name", f"n{i}", "--data-dir", str(self.directory / f"n{i}"),
                "--listen-client-urls", client, "--advertise-client-urls", client,
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", advertised[i],
                "--initial-cluster", cluster, "--initial-cluster-state", "new", *self.quota,
                *(self.TUNING if self.tuned else ())], environment)
        self.endpoints = [f"{HOST}:{port}" for port in clients]
        for endpoint in self.endpoints:
            self.wait_until(lambda: '"true"' in fetch(f"http://{endpoint}/health"), log)  # noqa: B023 - called immediately


class Zookeeper(System):
    """ZooKeeper with default settings, or tuned as its guide recommends. The per-host connection limit is disabled."""

    # Fewer snapshots, larger log files, and a fixed heap size.
    TUNING = ("-Xms1g", "-Xmx1g", "-Dzookeeper.snapCount=1000000", "-Dzookeeper.preAllocSize=131072")

    def __init__(self, name: str, directory: pathlib.Path, program: pathlib.Path, tuned: bool = False) -> None:
        super().__init__(name, directory)
        self.program = program
        self.tuned = tuned

    def start(self) -> None:
        ports = free_ports(3 * NODES)
        clients, peers, elections = ports[:NODES], ports[NODES:2 * NODES], ports[2 * NODES:]
        servers = [f"server.{i + 1}={HOST}:{peers[i]}:{elections[i]}" for i in range(NODES)]
        for i in range(NODES):
            data = self.directory / f"n{i}"
            data.mkdir(parents=True)
            (data / "myid").write_text(f"{i + 1}\n")
            configuration = self.directory / f"n{i}.cfg"
            configuration.write_text("\n".join([
                "tickTime=2000", "initLimit=10", "syncLimit=5", "maxClientCnxns=0",
                "admin.enableServer=false", "4lw.commands.whitelist=srvr",
                f"dataDir={data}", f"clientPort={clients[i]}", *servers]) + "\n")
            log = self.spawn(f"n{i}", [
                "java", *(self.TUNING if self.tuned else ()), "-cp", f"{self.program}/*",
                "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(configuration)])
        self.endpoints = [f"{HOST}:{port}" for port in clients]
        for port in clients:
            self.wait_until(lambda: "Mode: " in four_letters(port, b"srvr"), log)  # noqa: B023 - called immediately


def four_letters(port: int, word: bytes) -> str:
    """Returns the response to a ZooKeeper four-letter command, or an empty string on failure."""
    try:
        with socket.create_connection((HOST, port), 2) as connection:
            connection.sendall(word)
            return b"".join(iter(lambda: connection.recv(4096), b"")).decode()
    except OSError:
        return ""
