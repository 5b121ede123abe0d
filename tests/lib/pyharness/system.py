"""Server processes on loopback.

Invariant: a process that a system has started has exited when `stop` returns.
"""

import contextlib
import ctypes
import http.client
import os
import pathlib
import random
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable
from typing import Self

from lib.pyharness.exits import UnexpectedExit, keep_log

NODES = 3
HOST = "127.0.0.1"
START_TIMEOUT_S = 90
STOP_TIMEOUT_S = 10
# Below Linux's ephemeral ports, which any outgoing connection can take before a server binds or while it restarts.
PORTS = range(10_000, 32_000)
PR_SET_PDEATHSIG = 1
# Loaded before any fork: a child of a process with threads must not take the loader's lock.
PRCTL = ctypes.CDLL(None).prctl
REQUEST_ERRORS = (OSError, http.client.HTTPException)
# The other variables that start with `CAUCUS_` could override a node's configuration, so no server inherits them.
FAULT_VARIABLES = ("CAUCUS_PLANTED", "CAUCUS_FAIL_POINTS")


class Failed(Exception):
    """The run cannot continue."""


def free_ports(count: int) -> list[int]:
    """Returns ports that are not in use."""
    for _ in range(200):
        first = random.choice(PORTS)
        ports = list(range(first, first + count))
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            for port in ports:
                stack.enter_context(socket.socket()).bind((HOST, port))
            return ports
    raise Failed(f"no {count} consecutive free ports")


def die_with_parent() -> None:
    """Runs in the child before exec, so that no server outlives a killed run."""
    PRCTL(PR_SET_PDEATHSIG, signal.SIGKILL)


class System:
    """A set of server processes and their client endpoints."""

    STOP_SIGNAL = signal.SIGTERM
    # Whether `stop` raises `UnexpectedExit` if a process has exited other than through `end` or `stop`.
    CHECKS_EXITS = False

    def __init__(self, name: str, directory: pathlib.Path) -> None:
        self.name = name
        self.directory = directory / name
        self.endpoints: list[str] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        self.log_by_pid: dict[int, pathlib.Path] = {}
        self.unexpected_exits: list[str] = []
        # Maps the address on which a node listens for peers to the one that it advertises. `Etcd` and `Cluster` use it.
        self.advertise: Callable[[str], str] = lambda address: address

    def start(self) -> None:
        """Starts the nodes, and waits until they serve."""
        raise NotImplementedError

    def spawn(self, node: str, command: list[str], environment: dict[str, str] | None = None) -> pathlib.Path:
        """Starts a process in its own process group, and appends its output to a log. `environment` adds variables."""
        self.directory.mkdir(parents=True, exist_ok=True)
        log = self.directory / f"{node}.log"
        inherited = {name: text for name, text in os.environ.items()
                     if name in FAULT_VARIABLES or not name.startswith("CAUCUS_")}
        with open(log, "ab") as output:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT,
                cwd=self.directory, env=inherited | (environment or {}), start_new_session=True,
                preexec_fn=die_with_parent)  # noqa: PLW1509 - the function takes no lock
        self.processes.append(process)
        self.log_by_pid[process.pid] = log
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
        return [process.pid for process in self.processes]

    def end(self, process: subprocess.Popen[bytes], sign: signal.Signals = signal.SIGKILL) -> None:
        """Signals one process, and waits until it has exited."""
        expected = (0, -sign) if process.poll() is None else ()
        process.send_signal(sign)
        process.wait()
        self.processes.remove(process)
        self.check_exit(process, expected)

    def check_exit(self, process: subprocess.Popen[bytes], expected: tuple[int, ...]) -> None:
        if self.CHECKS_EXITS and process.returncode not in (None, *expected):
            self.unexpected_exits.append(keep_log(process, self.log_by_pid[process.pid]))

    def stop(self) -> None:
        """Stops the process groups: first gracefully, then with SIGKILL."""
        running = [process for process in self.processes if process.poll() is None]
        for sign in (self.STOP_SIGNAL, signal.SIGKILL):
            for process in self.processes:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, sign)
            for process in self.processes:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(STOP_TIMEOUT_S)
        for process in self.processes:
            self.check_exit(process, (0, -self.STOP_SIGNAL, -signal.SIGKILL) if process in running else ())
        self.processes = []
        if self.unexpected_exits:
            raise UnexpectedExit("\n".join(self.unexpected_exits))

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def await_condition(what: str, condition: Callable[[], object], timeout_s: float, pause_s: float = 0.5) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise Failed(f"no {what} within {timeout_s} s")
        time.sleep(pause_s)


def fetch(url: str) -> str:
    """Returns the response body, or an empty string on failure."""
    try:
        with urllib.request.urlopen(url, timeout=2) as answer:
            body: bytes = answer.read()
            return body.decode()
    except OSError:
        return ""


def tail(log: pathlib.Path) -> str:
    """The last lines of a file."""
    lines = log.read_text("utf-8", "replace").splitlines()
    return "\n".join(lines[-15:])
