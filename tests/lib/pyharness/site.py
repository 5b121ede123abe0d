"""The machines of the manual, 10.0.0.1 and up, on a private network. The run's own namespace is the operator's machine.

Each machine has a network namespace, and its own /etc and /var. The host needs `ip`, and must permit user namespaces.
"""

import contextlib
import os
import pathlib
import shutil
import signal
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Iterable

from lib.pyharness import programs
from lib.pyharness.system import REQUEST_ERRORS, Failed, System, await_condition, die_with_parent, tail

CLIENT_PORT, PEER_PORT, ZOOKEEPER_PORT = 7400, 7401, 2181
# The operator's machine has two addresses, and connects from the first by default.
OPERATOR, OPERATOR_ALIAS = "10.0.0.100", "10.0.0.101"
SERVER = ("server", "--config", "/etc/caucus/caucus.toml")
COMMAND_TIMEOUT_S = 120
# The exit code of an error that requires the operator's action.
SETUP = 2
MOUNT = 'mount --bind "$0/var" /var && mount --bind "$0/etc" /etc && exec "$@"'


def isolate() -> None:
    """Moves this process to a private network. No thread may have started yet."""
    programs.need("ip", "install the package iproute2")
    user, group = os.geteuid(), os.getegid()
    # Root needs the user namespace too, because a container may deny it the administration of networks.
    os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWNET)
    for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
        pathlib.Path("/proc/self", name).write_text(text)
    ip(["link set lo up", "link add name lan address 02:00:00:00:00:01 type bridge", f"address add {OPERATOR}/24 dev lan",
        f"address add {OPERATOR_ALIAS}/24 dev lan", "link set lan up"])


def ip(commands: list[str], prefix: Iterable[str] = ()) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def unverified_tls() -> ssl.SSLContext:
    """Returns the context of a client that has neither the CA nor a certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class Machine:
    """A machine on which the package is installed. `etc` is its /etc/caucus, and `data` its /var/lib/caucus."""

    def __init__(self, number: int, directory: pathlib.Path) -> None:
        self.name, self.address = f"machine-{number}", f"10.0.0.{number}"
        self.root, self.log = directory / self.name, directory / f"{self.name}.log"
        self.etc, self.data = self.root / "etc/caucus", self.root / "var/lib/caucus"
        # The variables of the unit and of /etc/caucus/environment.
        self.environment = {"CACHE_DIRECTORY": "/var/cache/caucus"}
        self.process: subprocess.Popen[bytes] | None = None
        for folder in (self.etc, self.data, self.root / "var/cache/caucus"):
            folder.mkdir(parents=True)
        shutil.copy(programs.ROOT / "deploy/systemd/caucus.toml", self.etc)
        shutil.copy("/etc/ld.so.cache", self.etc.parent)
        self.holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"],
                                       preexec_fn=die_with_parent)  # noqa: PLW1509 - the function takes no lock
        network = f"/proc/{self.holder.pid}/ns/net"
        while os.readlink(network) == os.readlink("/proc/self/ns/net"):
            time.sleep(0.01)
        self.prefix = ["nsenter", f"--net={network}", "unshare", "--mount", "sh", "-c", MOUNT, str(self.root)]
        # A fixed MAC address keeps the operator's ARP cache valid for the machine of a later site.
        self.link = f"m{self.holder.pid}"
        ip([f"link add name {self.link} type veth peer name eth0 address 02:00:00:00:01:{number:02x} netns {self.holder.pid}",
            f"link set {self.link} master lan up"])
        ip(["link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up"], self.prefix[:2])

    def is_ready(self) -> bool:
        for scheme in ("https", "http"):
            with contextlib.suppress(*REQUEST_ERRORS), urllib.request.urlopen(
                    f"{scheme}://{self.address}:{CLIENT_PORT}/readyz", timeout=2, context=unverified_tls()):
                return True
        return False

    def close(self) -> None:
        ip([f"link delete {self.link}"])
        self.holder.kill()
        self.holder.wait()


class Site(System):
    """Machines and their nodes. Only the main thread may start a node, which dies with its thread."""

    STOP_SIGNAL = signal.SIGINT
    CHECKS_EXITS = True

    def __init__(self, directory: pathlib.Path, binary: pathlib.Path, machines: int) -> None:
        super().__init__("site", directory)
        # The next command or start uses this binary.
        self.binary = binary
        self.home = self.directory / "operator"
        self.home.mkdir(parents=True)
        self.machines = [Machine(number, self.directory) for number in range(1, machines + 1)]

    def start(self) -> None:
        """The test starts the nodes."""

    def stop(self) -> None:
        try:
            super().stop()
        finally:
            for machine in self.machines:
                machine.close()

    def attempt(self, command: list[str], variables: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a program in the operator's home directory."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.home), **(variables or {})}
        return subprocess.run(command, cwd=self.home, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=COMMAND_TIMEOUT_S, check=False)

    def caucus(self, arguments: str) -> str:
        """Runs a command that must succeed on the operator's machine, and returns its output."""
        done = self.attempt([str(self.binary), *arguments.split()])
        if done.returncode:
            raise Failed(f"`caucus {arguments}` exited with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout

    def refusal(self, machine: Machine, arguments: Iterable[str] = SERVER) -> str:
        """Runs a command that must demand the operator's action on a machine, and returns its error."""
        done = self.attempt([*machine.prefix, str(self.binary), *arguments], machine.environment)
        if done.returncode != SETUP:
            raise Failed(f"`caucus {' '.join(arguments)}` exited with {done.returncode} on {machine.name}: {done.stderr}")
        return done.stderr

    def copy(self, name: str, machine: Machine) -> None:
        """Copies a file of the operator into /etc/caucus. Like scp, this overwrites the file in place."""
        shutil.copy(self.home / name, machine.etc)

    def launch(self, machine: Machine, arguments: Iterable[str] = SERVER) -> None:
        self.spawn(machine.name, [*machine.prefix, str(self.binary), *arguments], machine.environment)
        machine.process = self.processes[-1]

    def await_ready(self, *machines: Machine) -> None:
        for machine in machines:
            self.wait_until(machine.is_ready, machine.log)

    def halt(self, machine: Machine, sign: signal.Signals = signal.SIGTERM) -> None:
        assert machine.process
        self.end(machine.process, sign)

    def await_exit(self, machine: Machine) -> str:
        """Waits until a node has demanded the operator's action, and returns the end of its log."""
        process = machine.process
        assert process
        await_condition(f"exit of the node on {machine.name}", lambda: process.poll() is not None or machine.is_ready(),
                        COMMAND_TIMEOUT_S, 0.1)
        if process.poll() != SETUP:
            raise Failed(f"the node on {machine.name} has not exited with {SETUP}:\n{tail(machine.log)}")
        self.processes.remove(process)
        return tail(machine.log)
