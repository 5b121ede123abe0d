"""The systems under test. Each starts on loopback, with three nodes by default, and stopping it ends all its processes.

Every node writes to the same disk with its default durability: all three systems sync the log before they respond. Invariant: a
process that was started here has exited when `stop` returns.
"""

import contextlib
import ctypes
import os
import pathlib
import random
import re
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterable
from typing import Self

NODES = 3
HOST = "127.0.0.1"
START_TIMEOUT_S = 90
STOP_TIMEOUT_S = 10
# Below Linux's ephemeral ports, which any outgoing connection can take before a server binds or while it restarts.
PORTS = range(10_000, 32_000)
PR_SET_PDEATHSIG = 1
# Loaded before any fork: a child of a process with threads must not take the loader's lock.
PRCTL = ctypes.CDLL(None).prctl


class Failed(Exception):
    """The comparison cannot continue."""


def free_ports(count: int) -> list[int]:
    """Ports that are not in use."""
    first = free_port_row(count)
    return list(range(first, first + count))


def free_port_row(width: int) -> int:
    """Returns the first of `width` consecutive free ports, as `caucus dev` requires."""
    for _ in range(200):
        first = random.choice(PORTS)
        try:
            with contextlib.ExitStack() as stack:
                for port in range(first, first + width):
                    stack.enter_context(socket.socket()).bind((HOST, port))
            return first
        except OSError:
            continue
    raise Failed(f"no {width} consecutive free ports")


def die_with_parent() -> None:
    """Runs in the child before exec, so that no server outlives a killed comparison."""
    PRCTL(PR_SET_PDEATHSIG, signal.SIGKILL)


def parents() -> dict[int, int]:
    """Maps the ID of every process to that of its parent."""
    found = {}
    for entry in pathlib.Path("/proc").iterdir():
        if entry.name.isdigit():
            with contextlib.suppress(OSError, IndexError, ValueError):
                fields = (entry / "stat").read_text().rsplit(") ", 1)[1].split()
                found[int(entry.name)] = int(fields[1])
    return found


def tree(roots: Iterable[int]) -> list[int]:
    """The processes and all their descendants."""
    members, table = list(roots), parents()
    for pid in members:
        members += [child for child, parent in table.items() if parent == pid and child not in members]
    return members


class System:
    """A set of server processes and their client endpoints."""

    def __init__(self, name: str, directory: pathlib.Path) -> None:
        self.name = name
        self.directory = directory / name
        self.endpoints: list[str] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        # Maps the address on which a node listens for peers to the one that it advertises. `Etcd` and `Cluster` use it.
        self.advertise: Callable[[str], str] = lambda address: address

    def start(self) -> None:
        """Starts the nodes, and waits until they serve."""
        raise NotImplementedError

    def spawn(self, node: str, command: list[str], environment: dict[str, str] | None = None) -> pathlib.Path:
        """Starts a process in its own process group, with its output in a file. `environment` extends the current one."""
        self.directory.mkdir(parents=True, exist_ok=True)
        log = self.directory / f"{node}.log"
        with open(log, "wb") as output:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT,
                cwd=self.directory, env={**os.environ, **(environment or {})}, start_new_session=True,
                preexec_fn=die_with_parent)  # noqa: PLW1509 - the function takes no lock
        self.processes.append(process)
        return log

    def wait_until(self, ready: Callable[[], object], log: pathlib.Path, timeout_s: float = START_TIMEOUT_S) -> None:
        """Waits for a condition, and fails if a process exits first."""
        deadline = time.monotonic() + timeout_s
        while not ready():
            dead = [process for process in self.processes if process.poll() is not None]
            if dead or time.monotonic() > deadline:
                raise Failed(f"{self.name} failed to start:\n{tail(log)}")
            time.sleep(0.1)

    def pids(self) -> list[int]:
        """All processes of the system."""
        return tree(process.pid for process in self.processes)

    def stop(self) -> None:
        """Stops the process groups and any descendants that left them: first gracefully, then with SIGKILL."""
        members = self.pids()
        for sign in (signal.SIGTERM, signal.SIGKILL):
            for process in self.processes:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, sign)
            for process in self.processes:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(STOP_TIMEOUT_S)
        for pid in set(members) & set(parents()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.processes = []

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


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


class Caucus(System):
    """`caucus dev`, optionally with a given number of data groups and threads per node. Tuning enables huge pages."""

    PORT_STEP = 10

    def __init__(self, binary: pathlib.Path, groups: int | None, directory: pathlib.Path, threads: int = 0,
                 tuned: bool = False, sequential_reads: bool = False) -> None:
        name = (f"caucus-{groups}" if groups else "caucus") + ("-sequential" if sequential_reads else "")
        super().__init__(f"{name}-threads-{threads}" if threads else name, directory)
        self.threads = threads
        self.tuned = tuned
        self.sequential_reads = sequential_reads
        self.binary = binary
        self.groups = groups

    def start(self) -> None:
        first = free_port_row(self.PORT_STEP * (NODES + 1))
        groups = ["--groups", str(self.groups)] if self.groups else []
        threads = ["--set", f"node.threads={self.threads}"] if self.threads else []
        tuning = ["--set", "node.huge_pages=true"] if self.tuned else []
        tuning += ["--set", "zookeeper.reads=sequential"] if self.sequential_reads else []
        log = self.spawn("dev", [
            str(self.binary), "dev", "--nodes", str(NODES), *groups, *threads, *tuning,
            "--port", str(first), "--data-dir", str(self.directory / "nodes")])
        ports = [first + self.PORT_STEP * i for i in range(NODES)]
        self.endpoints = [f"{HOST}:{port}" for port in ports]
        self.wait_until(lambda: re.search(r"^ready ", log.read_text("utf-8", "replace"), re.MULTILINE), log)

    def zookeeper(self) -> list[str]:
        """Returns the nodes' ZooKeeper endpoints."""
        ports = [int(endpoint.rsplit(":", 1)[1]) + 2 for endpoint in self.endpoints]
        return [f"{HOST}:{port}" for port in ports]


def fetch(url: str) -> str:
    """Returns the response body, or an empty string on failure."""
    try:
        with urllib.request.urlopen(url, timeout=2) as answer:
            body: bytes = answer.read()
            return body.decode()
    except OSError:
        return ""


def four_letters(port: int, word: bytes) -> str:
    """Returns the response to a ZooKeeper four-letter command, or an empty string on failure."""
    try:
        with socket.create_connection((HOST, port), 2) as connection:
            connection.sendall(word)
            return b"".join(iter(lambda: connection.recv(4096), b"")).decode()
    except OSError:
        return ""


def tail(log: pathlib.Path) -> str:
    """The last lines of a file."""
    lines = log.read_text("utf-8", "replace").splitlines()
    return "\n".join(lines[-15:])
