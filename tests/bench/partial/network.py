"""One network namespace for each node. The run's own namespace routes between them, and drops the packets of a fault."""

import contextlib
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Iterator

from lib.pyharness.system import Failed, die_with_parent

# Set in the process that runs inside its own namespace.
INSIDE = "PARTIAL_IN_NAMESPACE"


def enter_own_namespace() -> None:
    """Replaces this process with one in a new network namespace, so that no rule affects the machine."""
    if INSIDE not in os.environ:
        user = [] if os.geteuid() == 0 else ["--map-root-user"]
        os.execvpe("unshare", ["unshare", *user, "--net", sys.executable, "-BP", *sys.argv], os.environ | {INSIDE: "1"})
    ip("link set lo up")
    pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


def ip(command: str, prefix: tuple[str, ...] = ()) -> None:
    done = subprocess.run([*prefix, "ip", *command.split()], capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(f"`ip {command}` failed: {done.stderr.strip()}")


class Network:
    """The namespaces of one cluster. `number` keeps the addresses of concurrent clusters apart."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.holders: dict[int, subprocess.Popen[bytes]] = {}

    def address(self, node: int) -> str:
        return f"10.{self.number}.{node}.2"

    def prefix(self, node: int) -> tuple[str, ...]:
        """Returns the words that run a command in a node's namespace."""
        return ("nsenter", f"--net=/proc/{self.holders[node].pid}/ns/net")

    def add(self, node: int) -> None:
        holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"],
                                  preexec_fn=die_with_parent)  # noqa: PLW1509 - the function takes no lock
        self.holders[node] = holder
        while os.readlink(f"/proc/{holder.pid}/ns/net") == os.readlink("/proc/self/ns/net"):
            time.sleep(0.01)
        outer, inner, gateway = f"hub{self.number}n{node}", f"c{self.number}n{node}", f"10.{self.number}.{node}.1"
        for command in (f"link add name {outer} type veth peer name {inner}", f"link set {inner} netns {holder.pid}",
                        f"address add {gateway}/24 dev {outer}", f"link set {outer} up"):
            ip(command)
        for command in ("link set lo up", f"address add {self.address(node)}/24 dev {inner}", f"link set {inner} up",
                        f"route add default via {gateway}"):
            ip(command, self.prefix(node))

    def close(self) -> None:
        for holder in self.holders.values():
            holder.kill()
            holder.wait()

    @contextlib.contextmanager
    def dropping(self, directions: list[tuple[int, int]], port: int | None = None) -> Iterator[None]:
        """Drops the packets from the first node of each pair to the second, or only those for one TCP port."""
        selector = "" if port is None else f"ipproto tcp dport {port}"
        with contextlib.ExitStack() as stack:
            for source, target in directions:
                rule = f"from {self.address(source)} to {self.address(target)} {selector} priority 100 blackhole"
                ip(f"rule add {rule}")
                stack.callback(ip, f"rule delete {rule}")
            yield
