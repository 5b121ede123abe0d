"""The faults, each with the outages that it may cause and the problem that the status must name."""

import contextlib
import dataclasses
import pathlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager

from bench.partial.systems import NODES, PEER_PORT, IsolatedSystem
from lib.pyharness.system import Failed, die_with_parent

HANG_S = 2000
KINDS = ("put", "get", "txn", "keepalive", "watch")


@dataclasses.dataclass(frozen=True)
class Fault:
    title: str
    # Takes the system, the chosen node and the other end of its link.
    inject: Callable[[IsolatedSystem, int, int], AbstractContextManager[None]]
    problem: str
    bounds_s: dict[str, float]
    touches_both_ends: bool = False


def is_traced(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return all("TracerPid:\t0\n" not in status.read_text() for status in pathlib.Path(f"/proc/{pid}/task").glob("*/status"))
    return False


@contextlib.contextmanager
def slow_syncs(system: IsolatedSystem, nodes: Iterable[int], seconds: int) -> Iterator[None]:
    """Delays every sync of these nodes. The end of the fault also releases the syncs that are waiting."""
    with contextlib.ExitStack() as stack:
        for pid in (system.nodes[node].pid for node in nodes):
            command = ["strace", "-f", "-qq", "-o", "/dev/null", "-p", str(pid), "-e", "trace=fsync,fdatasync",
                       "-e", f"inject=fsync,fdatasync:delay_enter={seconds}s"]
            strace = stack.enter_context(subprocess.Popen(
                command, stderr=subprocess.DEVNULL, preexec_fn=die_with_parent))  # noqa: PLW1509 - the function takes no lock
            stack.callback(strace.kill)
            while not is_traced(pid):
                if strace.poll() is not None:
                    raise Failed("strace is not permitted to trace the nodes")
                time.sleep(0.01)
        yield


@contextlib.contextmanager
def pause(system: IsolatedSystem, node: int, _: int) -> Iterator[None]:
    system.nodes[node].send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        system.nodes[node].send_signal(signal.SIGCONT)


@contextlib.contextmanager
def kill(system: IsolatedSystem, node: int, _: int) -> Iterator[None]:
    system.end(system.nodes[node])
    yield
    system.launch(node)


def inbound(node: int) -> list[tuple[int, int]]:
    return [(other, node) for other in NODES if other != node]


def isolate(system: IsolatedSystem, node: int, _: int) -> AbstractContextManager[None]:
    return system.network.dropping([*inbound(node), *((target, source) for source, target in inbound(node))])


NETWORK_S, DISK_S, NODE_S = dict.fromkeys(KINDS, 5.0), dict.fromkeys(KINDS, 6.0), {"put": 2.0, "watch": 3.0}
FAULTS = {
    "link": Fault("one link cut", lambda it, a, b: it.network.dropping([(a, b), (b, a)]), "link_cut", NETWORK_S, True),
    "one-way": Fault("one link cut in one direction", lambda it, a, b: it.network.dropping([(a, b)]),
                     "link_cut", NETWORK_S, True),
    "port": Fault("peer port closed", lambda it, a, _: it.network.dropping(inbound(a), PEER_PORT),
                  "node_unreachable", NETWORK_S),
    "hung-disk": Fault("disk hangs", lambda it, a, _: slow_syncs(it, [a], HANG_S), "node_stalled", DISK_S),
    "slow-disk": Fault("3 s per sync", lambda it, a, _: slow_syncs(it, [a], 3), "node_stalled", DISK_S),
    "isolate": Fault("node isolated", isolate, "node_silent", NODE_S),
    "pause": Fault("node paused", pause, "node_silent", NODE_S),
    "kill": Fault("node killed", kill, "node_silent", NODE_S),
}
