"""A cluster of real server processes on loopback."""

import contextlib
import ctypes
import json
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

BINARY = os.environ["CAUCUS_BINARY"]
KEPT_LOGS = Path(os.environ.get("CARGO_TARGET_DIR") or Path(BINARY).parent.parent) / "node-logs"
HOST = "127.0.0.1"
TIMEOUT = 60.0
"""The limit of every wait for an event that must happen."""

# The port ranges and their reservation follow tests/src/ports.rs.
PORTS = range(11_000, 31_000, 200)
PR_SET_PDEATHSIG = 1
PRCTL = ctypes.CDLL(None).prctl


def eventually(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.05)


def reserve_ports(count: int) -> tuple[int, socket.socket]:
    """Returns the first of `count` free ports, and the listener that reserves their range."""
    for attempt in range(len(PORTS)):
        base = PORTS[(os.getpid() * 31 + attempt) % len(PORTS)]
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            reservation = stack.enter_context(socket.create_server((HOST, base + PORTS.step - 1)))
            for port in range(base, base + count):
                socket.create_server((HOST, port)).close()
            stack.pop_all()
            return base, reservation
    raise RuntimeError("no port range is free")


def run(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([BINARY, *arguments], capture_output=True, text=True, timeout=TIMEOUT, check=False, env={})


class Cluster:
    """The nodes are numbered from 0. With `certs`, the client port requires mutual TLS."""

    def __init__(self, directory: Path, size: int, certs: Path | None = None) -> None:
        self._directory = directory
        self._base, self._reservation = reserve_ports(2 * size)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._unexpected_exits: list[str] = []
        self._certs = certs
        self.endpoints = [f"{'https' if certs else 'http'}://{HOST}:{self._base + node}" for node in range(size)]

    def _config(self, node: int) -> str:
        size = len(self.endpoints)
        peers = [f"{HOST}:{self._base + size + index}" for index in range(size)]
        founders = ", ".join(f'{{ id = {index + 1}, peer = "{peer}" }}' for index, peer in enumerate(peers))
        files = {"cert": "node.crt", "key": "node.key", "client_ca": "ca.crt"}
        tls = "".join(f"{name} = {json.dumps(str(self._certs / file))}\n" for name, file in files.items() if self._certs)
        return (
            f'[node]\nid = {node + 1}\ndata_dir = "n{node}"\nthreads = 1\n'
            f'[listen]\nclient = "{HOST}:{self._base + node}"\npeer = "{peers[node]}"\n'
            f"[cluster]\ngroups = 2\nreplication = {size}\ninitial_nodes = {size}\ninitial_placement = [{founders}]\n"
            "[balance]\nauto = false\n"
            f"[tls]\n{tls}"
        )

    def heal(self) -> None:
        """Starts or resumes all nodes, and waits until each serves a read of all groups."""
        for node in range(len(self.endpoints)):
            if node in self._processes:
                self._processes[node].send_signal(signal.SIGCONT)
                continue
            (self._directory / f"n{node}.toml").write_text(self._config(node))
            with (self._directory / f"n{node}.log").open("ab") as log:
                self._processes[node] = subprocess.Popen(
                    [BINARY, "server", "--config", f"n{node}.toml"],
                    cwd=self._directory,
                    stdout=log,
                    stderr=log,
                    env={},
                    # No node outlives a killed test run. The function takes no lock, so it is safe after a fork.
                    preexec_fn=lambda: PRCTL(PR_SET_PDEATHSIG, signal.SIGKILL),  # noqa: PLW1509
                )
        for node in self._processes:
            self._await_ready(node)

    def _await_ready(self, node: int) -> None:
        def is_ready() -> bool:
            assert self._processes[node].poll() is None, (self._directory / f"n{node}.log").read_text()
            return run(*self._flags(node), "kv", "list", "/ready").returncode == 0

        eventually(is_ready)

    def _flags(self, node: int) -> list[str]:
        files = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"}
        tls = [f"--{flag}={self._certs / file}" for flag, file in files.items() if self._certs]
        return [f"--endpoints={self.endpoints[node]}", *tls]

    def command(self, *arguments: str) -> None:
        done = run(*self._flags(0), *arguments)
        assert done.returncode == 0, done.stderr

    def kill(self, node: int) -> None:
        process = self._processes.pop(node)
        was_running = process.poll() is None
        process.kill()
        if process.wait() != -signal.SIGKILL or not was_running:
            KEPT_LOGS.mkdir(parents=True, exist_ok=True)
            log = shutil.copy(self._directory / f"n{node}.log", KEPT_LOGS / f"python-n{node}-{process.pid}.log")
            self._unexpected_exits.append(f"status {process.returncode}; log: {log}")

    def freeze(self, node: int) -> None:
        process = self._processes[node]
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)

    def close(self) -> None:
        for node in list(self._processes):
            self.kill(node)
        self._reservation.close()
        assert not self._unexpected_exits, f"a node exited unexpectedly: {self._unexpected_exits}"
