"""Upgrades clusters on network addresses under load: an open one, which then becomes secure, and a secured one."""

import contextlib
import json
import pathlib
import shutil
import ssl
from collections.abc import Iterator

from lib.pyharness.site import CLIENT_PORT, OPERATOR_ALIAS, PEER_PORT, SERVER, ZOOKEEPER_PORT, Machine, Site
from lib.pyharness.system import NODES, Failed
from suites.releases.fixture import FLOOR, LATEST
from suites.secure_start import outsiders
from suites.secure_start.clients import Client, Load, expect
from suites.secure_start.probes import CLIENT_PROBES, ZOOKEEPER_PROBES, check_closed, check_control, served

OPEN_LINE = "CAUCUS_SECURITY_OPEN=clients,peers"
CONFIG_CHECK = ("config", "check", *SERVER[1:])
PASSWORD = "upgrade-password"
PROBES = CLIENT_PROBES | ZOOKEEPER_PROBES
TLS = """
[tls]
cert = "/etc/caucus/node.crt"
key = "/etc/caucus/node.key"
peers = "only"
peer_cert = "/etc/caucus/peers/node.crt"
peer_key = "/etc/caucus/peers/node.key"
peer_ca = "/etc/caucus/peers/ca.crt"
"""


class Deployment:
    """A cluster that the old release has created, as its manual describes, and the loads that must not fail."""

    def __init__(self, site: Site, stack: contextlib.ExitStack) -> None:
        self.site, self.stack, self.machines = site, stack, site.machines[:NODES]
        self.loads: list[Load] = []

    def create(self, settings: str = "") -> None:
        founders = ", ".join(f'{{ id = {node}, peer = "{machine.address}:{PEER_PORT}" }}'
                             for node, machine in enumerate(self.machines, 1))
        for node, machine in enumerate(self.machines, 1):
            ports = {"client": CLIENT_PORT, "peer": PEER_PORT, "zookeeper": ZOOKEEPER_PORT}
            listeners = "".join(f'{kind} = "{machine.address}:{port}"\n' for kind, port in ports.items())
            (machine.etc / "caucus.toml").write_text(
                f'[node]\nid = {node}\ndata_dir = "/var/lib/caucus"\n[listen]\n{listeners}'
                f"[cluster]\ninitial_placement = [{founders}]\n{settings}")
            self.site.launch(machine)
        self.site.await_ready(*self.machines)

    def use_context(self, scheme: str, options: str = "") -> None:
        endpoints = ",".join(f"{scheme}://{machine.address}:{CLIENT_PORT}" for machine in self.machines)
        self.site.caucus(f"context set production --endpoints {endpoints} {options}")
        self.site.caucus("context use production")

    def add_load(self, name: str, client: Client) -> Load:
        self.loads.append(self.stack.enter_context(Load(name, client, self.machines, fails_over=True)))
        self.loads[-1].await_progress()
        return self.loads[-1]

    def end_load(self, load: Load) -> None:
        self.loads.remove(load)
        print(load.finish(), flush=True)

    @contextlib.contextmanager
    def stopped(self, machine: Machine) -> Iterator[None]:
        """Performs one step of a rolling restart."""
        self.site.caucus(f"node safe-to-stop {self.machines.index(machine) + 1} --wait --wait-timeout 100")
        self.site.halt(machine)
        yield
        self.site.launch(machine)
        self.site.await_ready(machine)
        for load in self.loads:
            load.await_progress()

    def upgrade(self, old: pathlib.Path, new: pathlib.Path) -> None:
        """Upgrades all nodes, rolls them back, upgrades them again, and finalizes the upgrade."""
        for binary in (new, old, new):
            for machine in self.machines:
                self.site.attempt([*machine.prefix, str(binary), *CONFIG_CHECK], machine.environment).check_returncode()
                with self.stopped(machine):
                    self.site.binary = binary
        expect("the level before finalization", self.level(), FLOOR)
        self.site.caucus("cluster status --wait")
        self.site.caucus("cluster upgrade")
        expect("the level after finalization", self.level(), LATEST)

    def level(self) -> int:
        return int(json.loads(self.site.caucus("cluster -o json"))["level"])

    def check_secure(self) -> None:
        outsider = self.site.machines[NODES]
        outsiders.join_without_file(self.site, outsider, self.machines)
        for machine in self.machines:
            check_closed(machine, PROBES)
        outsiders.await_refusal(self.site, outsider)
        for load in list(self.loads):
            self.end_load(load)


def check_refusal(deployment: Deployment, old: pathlib.Path, new: pathlib.Path) -> None:
    """The new release prints the line in its check and at its start, and leaves the data usable for the old release."""
    site, machine = deployment.site, deployment.machines[0]
    with deployment.stopped(machine):
        site.binary = new
        for arguments in (CONFIG_CHECK, SERVER):
            if OPEN_LINE not in (error := site.refusal(machine, arguments)):
                raise Failed(f"`caucus {' '.join(arguments)}` does not print {OPEN_LINE}: {error}")
        site.binary = old


def become_secure(deployment: Deployment, anonymous: Load) -> None:
    """One application moves to a certificate. Another keeps connecting without credentials, from a listed network."""
    site = deployment.site
    deployment.add_load("listed", Client(source=OPERATOR_ALIAS))
    site.caucus("secret create")
    for machine in deployment.machines:
        site.copy("cluster.secret", machine)
        with deployment.stopped(machine):
            machine.environment["CAUCUS_SECURITY_ANONYMOUS_NETWORKS"] = OPERATOR_ALIAS
    deployment.use_context("https", "--secret cluster.secret")
    site.caucus("credentials app --readwrite /app/ --dir app")
    deployment.add_load("certificate", Client.with_certificate(site.home / "app"))
    deployment.end_load(anonymous)
    site.caucus("user set root --roles root")
    site.caucus("auth enable")
    for machine in deployment.machines:
        with deployment.stopped(machine):
            del machine.environment[OPEN_LINE.partition("=")[0]]
    administration = {name: probe for name, probe in PROBES.items() if "user" in name}
    expect("the administration that a listed network gets",
           served(Client(source=OPERATOR_ALIAS), deployment.machines[0], administration), [])


def upgrade_open_cluster(directory: pathlib.Path, old: pathlib.Path, new: pathlib.Path) -> None:
    with Site(directory, old, NODES + 1) as site, contextlib.ExitStack() as stack:
        deployment = Deployment(site, stack)
        deployment.create()
        deployment.use_context("http")
        anonymous = deployment.add_load("anonymous", Client())
        check_refusal(deployment, old, new)
        name, _, value = OPEN_LINE.partition("=")
        for machine in deployment.machines:
            machine.environment[name] = value
        deployment.upgrade(old, new)
        check_control(Client(), deployment.machines[0], PROBES)
        print("the open cluster is upgraded with one line, which permits a rollback", flush=True)
        become_secure(deployment, anonymous)
        deployment.check_secure()
        print("the open cluster has become secure without downtime", flush=True)


def upgrade_secured_cluster(directory: pathlib.Path, old: pathlib.Path, new: pathlib.Path) -> None:
    with Site(directory, old, NODES + 1) as site, contextlib.ExitStack() as stack:
        deployment = Deployment(site, stack)
        hosts = ",".join(machine.address for machine in deployment.machines)
        for folder in ("certs", "certs/peers"):
            site.caucus(f"cert --dir {folder} --host {hosts}")
        for machine in deployment.machines:
            shutil.copytree(site.home / "certs", machine.etc, dirs_exist_ok=True)
        deployment.create(TLS)
        deployment.use_context("https", "--cacert certs/ca.crt")
        site.caucus("role set app --readwrite /app/")
        for user in ("root", "app"):
            site.caucus(f"user set {user} --roles {user} --new-password {PASSWORD}")
        site.caucus("auth enable")
        deployment.use_context("https", f"--cacert certs/ca.crt --user root:{PASSWORD}")
        context = ssl.create_default_context(cafile=site.home / "certs/ca.crt")
        deployment.add_load("password", Client(context, f"app:{PASSWORD}"))
        deployment.upgrade(old, new)
        deployment.check_secure()
        print("the secured cluster is upgraded without any change", flush=True)
