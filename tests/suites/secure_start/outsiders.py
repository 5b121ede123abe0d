"""Machines that try to join a cluster without its secret file."""

import re
import shutil
import signal
import ssl
import tomllib

from lib.pyharness.site import CLIENT_PORT, PEER_PORT, Machine, Site, unverified_tls
from lib.pyharness.system import Failed, await_condition, tail
from suites.secure_start.clients import Client

REFUSED_WITHIN_S = 60
# An error about a seed that is running.
REFUSAL = re.compile(r"^(?!.*Connection refused)(?=.*error=).*10\.0\.0\.[123]:7401", re.MULTILINE)


def join(machine: Machine, seeds: list[Machine]) -> list[str]:
    return ["join", "--seed", ",".join(f"{seed.address}:{PEER_PORT}" for seed in seeds), "--data-dir", "/var/lib/caucus",
            "--listen-client", f"{machine.address}:{CLIENT_PORT}", "--listen-peer", f"{machine.address}:{PEER_PORT}"]


def join_without_file(site: Site, machine: Machine, seeds: list[Machine]) -> None:
    machine.environment |= {"CAUCUS_SECURITY_OPEN": "clients,peers"}
    site.launch(machine, join(machine, seeds))


def join_with_other_file(site: Site, machine: Machine, seeds: list[Machine]) -> None:
    """The other cluster has the same addresses, like an earlier installation on these machines."""
    addresses = [seed.address for seed in seeds]
    site.attempt([*machine.prefix, "sh", "-c", 'cd /etc/caucus && exec "$@"', "sh", str(site.binary), "init", *addresses],
                 {"HOME": str(machine.root)}).check_returncode()
    site.launch(machine, ["join", "--secret", "/etc/caucus/cluster.secret"])


def join_as_application(site: Site, machine: Machine, seeds: list[Machine], credentials: str) -> None:
    """The machine trusts the cluster's peer CA, so that the refusal is the cluster's."""
    secret = tomllib.loads((site.home / "cluster.secret").read_text())
    shutil.copytree(site.home / credentials, machine.etc, dirs_exist_ok=True)
    (machine.etc / "peer-ca.crt").write_text(secret["peer_ca"]["certificate"])
    machine.environment |= {
        "CAUCUS_SECURITY_OPEN": "clients", "CAUCUS_TLS_PEERS": "only", "CAUCUS_TLS_PEER_CA": "/etc/caucus/peer-ca.crt",
        "CAUCUS_TLS_PEER_CERT": "/etc/caucus/client.crt", "CAUCUS_TLS_PEER_KEY": "/etc/caucus/client.key"}
    site.launch(machine, join(machine, seeds))


def await_refusal(site: Site, machine: Machine) -> None:
    """Waits until a joining node reports that a seed has refused it, and stops the node."""
    def is_refused() -> bool:
        if machine.is_ready():
            raise Failed(f"{machine.name} has joined the cluster:\n{tail(machine.log)}")
        return bool(REFUSAL.search(machine.log.read_text()))

    await_condition(f"refusal in the log of {machine.name}", is_refused, REFUSED_WITHIN_S, 0.2)
    site.halt(machine, signal.SIGKILL)


def check_handshakes(site: Site, machine: Machine, credentials: str) -> None:
    """The peer port must answer with an alert, both without a certificate and with an application's."""
    application = unverified_tls()
    application.load_cert_chain(site.home / credentials / "client.crt", site.home / credentials / "client.key")
    for context in (unverified_tls(), application):
        try:
            with Client(context).open(machine, PEER_PORT) as connection:
                connection.recv(1)
        except ssl.SSLError as error:
            if "ALERT" in error.reason:
                continue
            raise
        raise Failed(f"the peer port of {machine.name} completes a handshake with a client that is not a node")
