"""The pod network: a bridge in the test's private network namespace, and one namespace for each pod."""

import itertools
import os
import subprocess
import sys

from lib.pyharness.system import Failed

BRIDGE = "pods"
# The address prefix and the prefix length of each family. The bridge is host 1.
FAMILIES = {"IPv4": ("10.1.0.", "/24"), "IPv6": ("fd00::", "/64 nodad")}
GATEWAYS = {family: f"{prefix}1" for family, (prefix, _) in FAMILIES.items()}
MARKER = "HELM_TEST_IS_ISOLATED"
HOSTS = itertools.count(2)


def isolate() -> None:
    """Restarts this program in namespaces of its own, so that wildcard addresses are unreachable from the machine."""
    if not os.environ.get(MARKER):
        os.execvpe("unshare", ["unshare", "--map-root-user", "--net", *sys.orig_argv], os.environ | {MARKER: "1"})
    steps = [f"ip link add name {BRIDGE} address 02:00:00:00:00:01 type bridge", *configure(BRIDGE, 1, list(FAMILIES))]
    subprocess.run(["sh", "-c", " && ".join(steps)], check=True)


def configure(device: str, host: int, families: list[str]) -> list[str]:
    addresses = [f"ip address add dev {device} {FAMILIES[family][0]}{host}{FAMILIES[family][1]}" for family in families]
    return [*addresses, f"ip link set {device} up", "ip link set lo up"]


class Sandbox:
    """The network namespace of a pod, which lasts as long as `process`. The first address is the primary one."""

    def __init__(self, families: list[str]) -> None:
        host = next(HOSTS)
        self.addresses = [f"{FAMILIES[family][0]}{host}" for family in families]
        steps = [f"ip link add name eth0 type veth peer name pod{host} netns {os.getpid()}", *configure("eth0", host, families)]
        script = " && ".join([*steps, "echo", "exec cat"])
        self.process = subprocess.Popen(["unshare", "--net", "sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        start_new_session=True)
        if not (self.process.stdout and self.process.stdout.readline()):
            raise Failed("cannot create the network namespace of a pod")
        subprocess.run(["ip", "link", "set", f"pod{host}", "master", BRIDGE, "up"], check=True)
        self.enter = ["nsenter", f"--net=/proc/{self.process.pid}/ns/net"]
