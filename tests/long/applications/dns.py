"""Runs HAProxy, dnsmasq and Unbound on the DNS port, with the configurations of docs/use/discovery.md.

HAProxy must balance over 60 instances without disabling any, and must follow a change of health. Both resolvers must resolve
an alias within the zone, and Unbound also an external host name. All addresses are on loopback: a second dnsmasq serves the
external zone, and is the only upstream server. The test requires Debian's haproxy, unbound, dnsmasq-base and bind9-dnsutils.
"""

import argparse
import contextlib
import json
import os
import pathlib
import selectors
import socket
import time
import urllib.request

from lib.pyharness import cli, programs
from lib.pyharness.cluster import ALL_ROLES, Cluster
from lib.pyharness.system import HOST, Failed, System, await_condition, free_ports

INSTANCES = 60
# HAProxy resolves once per second.
STABLE_S = 15
TIMEOUT_S = 20
EXTERNAL_NAME, EXTERNAL_ADDRESS = "db.example", "127.0.2.1"
INTERNAL_ADDRESS = "127.0.2.2"
DNSMASQ = f"no-resolv\nno-hosts\nbind-interfaces\nlisten-address={HOST}\n"
# The trust anchor makes Unbound validate, as it does on Debian. The unsigned zone then fails without `domain-insecure`.
UNBOUND = """
server:
  interface: {host}@{port}
  outgoing-interface: {host}
  do-ip6: no
  do-not-query-localhost: no
  username: ""
  chroot: ""
  directory: ""
  pidfile: ""
  use-syslog: no
  trust-anchor: ". DS 1 8 2 {digest}"
  domain-insecure: "example"
forward-zone:
  name: "."
  forward-addr: {host}@{upstream}
"""
HAPROXY = """
global
  maxconn 100
defaults
  timeout connect 2s
  timeout client 5s
  timeout server 5s
frontend entry
  bind {host}:{port}
  default_backend web
"""


class Clients(System):
    """The programs that query one node."""

    def __init__(self, directory: pathlib.Path, node: str) -> None:
        super().__init__("clients", directory)
        self.node = node
        self.ports = dict(zip(("upstream", "dnsmasq", "unbound", "haproxy"), free_ports(4), strict=True))

    def documented(self, language: str) -> str:
        """Returns the manual's first code block in this language, with the node's address."""
        block = (programs.ROOT / "docs/use/discovery.md").read_text().split(f"```{language}\n")[1].split("```")[0]
        separator = next((sign for sign in ":#@" if f"10.0.0.1{sign}7403" in block), "")
        block = block.replace(f"10.0.0.1{separator}7403", self.node.replace(":", separator))
        if not separator or "10.0." in block:
            raise Failed(f"the manual's {language} block must name only the node 10.0.0.1, port 7403")
        return block

    def launch(self, name: str, command: list[str], configuration: str) -> None:
        file = self.directory / f"{name}.conf"
        file.write_text(configuration)
        log = self.spawn(name, [*command, str(file)])

        def is_listening() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((HOST, self.ports[name])) == 0

        self.wait_until(is_listening, log)

    def start(self) -> None:
        self.directory.mkdir()
        zone = f"local=/#/\nhost-record={EXTERNAL_NAME},{EXTERNAL_ADDRESS}\n"
        for name, own in (("upstream", zone), ("dnsmasq", self.documented("ini"))):
            self.launch(name, ["dnsmasq", "--no-daemon", "-C"], f"{DNSMASQ}port={self.ports[name]}\n{own}")
        unbound = UNBOUND.format(host=HOST, port=self.ports["unbound"], upstream=self.ports["upstream"], digest="0" * 64)
        self.launch("unbound", ["unbound", "-d", "-c"], self.documented("yaml") + unbound)
        haproxy = HAPROXY.format(host=HOST, port=self.ports["haproxy"])
        self.launch("haproxy", ["haproxy", "-db", "-f"], haproxy + self.documented("haproxy"))

    def dig(self, resolver: str, *question: str) -> list[str]:
        return programs.asked(["dig", "-r", f"@{HOST}", "-p", str(self.ports[resolver]), "+short", *question]).splitlines()


def register(cluster: Cluster, instance: str, address: str, port: int, status: str = "passing") -> None:
    body = json.dumps({"address": address, "port": port, "ttl": 3600, "status": status}).encode()
    request = urllib.request.Request(f"http://{cluster.endpoints[0]}/v1/services/{instance}", body, method="PUT")
    urllib.request.urlopen(request, timeout=TIMEOUT_S).close()


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failed(f"{what}: expected {expected}, found {found}")
    print(f"ok  {what}: {found}", flush=True)


def check_resolvers(clients: Clients) -> None:
    for resolver in ("dnsmasq", "unbound"):
        expect(f"{resolver}, alias in the zone", clients.dig(resolver, "alias.service.caucus"),
               ["real.service.caucus.", INTERNAL_ADDRESS])
        expect(f"{resolver}, SRV records", len(clients.dig(resolver, "_web._tcp.service.caucus", "SRV")), INSTANCES)
    external = [f"{EXTERNAL_NAME}.", EXTERNAL_ADDRESS]
    expect("unbound, external host name", clients.dig("unbound", "db.service.caucus"), external)
    expect("unbound, alias of that service", clients.dig("unbound", "indirect.service.caucus"),
           ["db.service.caucus.", *external])
    expect("dnsmasq, the documented limit", clients.dig("dnsmasq", "db.service.caucus"), external[:1])


def reached(clients: Clients, backends: selectors.BaseSelector) -> set[str]:
    """Connects through HAProxy for two rounds, and returns the addresses of the instances that it chose."""
    addresses = set()
    for _ in range(2 * INSTANCES):
        with socket.create_connection((HOST, clients.ports["haproxy"]), TIMEOUT_S):
            if not (ready := backends.select(1)):
                break
            for key, _ in ready:
                key.data.accept()[0].close()
                addresses.add(key.data.getsockname()[0])
    return addresses


def check_haproxy(cluster: Cluster, clients: Clients, backends: selectors.BaseSelector) -> None:
    def disabled() -> int:
        return (clients.directory / "haproxy.log").read_text().count("is going DOWN")

    ports = dict(key.data.getsockname() for key in backends.get_map().values())
    time.sleep(STABLE_S)
    expect("haproxy, instances in use", len(reached(clients, backends)), INSTANCES)
    expect(f"haproxy, servers disabled in {STABLE_S} s", disabled(), 0)
    address, port = next(iter(ports.items()))

    def change(status: str, expected: set[str]) -> None:
        register(cluster, f"web/{address}", address, port, status)
        await_condition(f"change to {status} in HAProxy", lambda: reached(clients, backends) == expected, TIMEOUT_S)
        expect(f"haproxy, servers disabled after one became {status}", disabled(), 1)

    change("critical", set(ports) - {address})
    change("passing", set(ports))


def add_arguments(_: argparse.ArgumentParser) -> None:
    """The test has no options of its own."""


def run(options: argparse.Namespace) -> int:
    # Debian's PATH omits /usr/sbin for unprivileged users.
    os.environ["PATH"] += ":/usr/sbin"
    for program in ("haproxy", "unbound", "dnsmasq", "dig"):
        programs.need(program, "`--help` lists the required packages")
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(cli.scratch(options))
        settings = [f"node.memory_bytes={1 << 30}"]
        cluster = stack.enter_context(Cluster("caucus", directory, options.caucus, settings, [ALL_ROLES], ["dns"]))
        for service, target in (("real", INTERNAL_ADDRESS), ("alias", "real.service.caucus"), ("db", EXTERNAL_NAME),
                                ("indirect", "db.service.caucus")):
            register(cluster, f"{service}/one", target, 80)
        backends = stack.enter_context(selectors.DefaultSelector())
        for number in range(1, INSTANCES + 1):
            listener = stack.enter_context(socket.create_server((f"127.0.1.{number}", 0)))
            backends.register(listener, selectors.EVENT_READ, listener)
            address, port = listener.getsockname()
            # HAProxy has to resolve the host name of the last instance itself.
            register(cluster, f"web/{address}", address if number < INSTANCES else "last.service.caucus", port)
        register(cluster, "last/one", address, port)
        clients = stack.enter_context(Clients(directory, cluster.listeners["dns"][0]))
        check_haproxy(cluster, clients, backends)
        check_resolvers(clients)
    print("all checks passed")
    return 0
