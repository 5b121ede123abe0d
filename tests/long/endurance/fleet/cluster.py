"""Nodes in three zones, with the production checklist's configuration."""

import contextlib
import json
import os
import pathlib
import secrets
import tomllib
from collections.abc import Iterator
from typing import Any

from bench.partial.network import Network, ip
from lib.pyharness import manual, programs
from lib.pyharness.cluster import ALL_ROLES
from lib.pyharness.machine import MEBIBYTE
from long.endurance.clusters import PORTS, SecureCluster
from long.full_disk.volumes import Volume
from long.registry.observer import DNS_PORT

INITIAL_NODES, FINAL_NODES, ZONES = 6, 9, 3
GROUPS = 30
NODE_MEMORY_BYTES = 1024 * MEBIBYTE
# The node that has a volume of its own, and the zone that is lost. The zone has a founder of the placement group.
FULL_NODE, LOST_ZONE = 5, 0
VOLUME_GIB = 16
# The settings of the checklist that differ between nodes.
NODE_SETTINGS = ("node.", "listen.", "cluster.initial_placement")


def zone_of(node: int) -> int:
    return (node - 1) % ZONES


def checklist_settings(directory: pathlib.Path) -> list[str]:
    """Reads the manual's configuration file, and replaces its paths and the cluster's size."""
    example = tomllib.loads(manual.block("docs/operate/production.md", "Configuration", "toml"))
    settings = {f"{section}.{name}": value for section, fields in example.items() for name, value in fields.items()}
    paths = {"tls.cert": "tls/node.crt", "tls.key": "tls/node.key", "tls.peer_cert": "peer-tls/node.crt",
             "tls.peer_key": "peer-tls/node.key", "tls.peer_ca": "peer-tls/ca.crt", "backup.to": "backups",
             "backup.key_file": "backup.key"}
    settings |= {name: str(directory / path) for name, path in paths.items()}
    chosen = {name: value for name, value in settings.items() if not name.startswith(NODE_SETTINGS)}
    # The harness disables rebalancing, which is on by default.
    chosen |= {"cluster.initial_nodes": INITIAL_NODES, "cluster.groups": GROUPS, "node.memory_bytes": NODE_MEMORY_BYTES,
               "dns.role": "dns", "balance.auto": True, "tls.peers": "only"}
    return [f"{name}={value if isinstance(value, str) else json.dumps(value)}" for name, value in chosen.items()]


class FleetCluster(SecureCluster):
    def __init__(self, directory: pathlib.Path, binary: pathlib.Path) -> None:
        network = Network(1)
        super().__init__("primary", directory, binary, network, range(1, INITIAL_NODES + 1), checklist_settings(directory))
        hosts = ",".join(map(network.address, range(1, FINAL_NODES + 1)))
        for name in ("tls", "peer-tls"):
            programs.run([str(binary), "cert", "--dir", name, "--host", hosts], directory, dict(os.environ))
        (directory / "backup.key").write_text(secrets.token_hex(32))
        self.volume = Volume(directory / "volume", VOLUME_GIB)

    def settings_of(self, node: int) -> list[str]:
        own = [f"node.zone=zone-{zone_of(node)}", f"listen.dns={self.network.address(node)}:{DNS_PORT}",
               f"audit.file={self.directory}/n{node}.audit", *[f"node.data_dir={self.volume.path}/data"] * (node == FULL_NODE)]
        return [*self.settings, *(word for setting in own for word in ("--set", setting))]

    def launch(self, node: int) -> None:
        if node <= INITIAL_NODES:
            super().launch(node)
            return
        listeners = [word for kind, addresses in self.listeners.items()
                     for word in ("--set", f"listen.{kind}={addresses[node - 1]}")]
        self.spawn(f"n{node}", [str(self.binary), "join", "--seed", ",".join(self.peers[:ZONES]), "--data-dir", f"n{node}",
                                *listeners, *self.settings_of(node)])
        self.nodes[node] = self.processes[-1]

    def grow(self) -> None:
        """Adds a node, and waits until it is ready. The cluster assigns the next ID."""
        node = len(self.hosts) + 1
        self.network.add(node)
        self.hosts, self.roles = range(1, node + 1), [ALL_ROLES] * node
        for kind, port in PORTS.items():
            self.listeners[kind].append(f"{self.network.address(node)}:{port}")
        self.restart(node)

    def nodes_of(self, zone: int) -> list[int]:
        return [node for node in self.hosts if zone_of(node) == zone]

    def query(self, *arguments: object) -> Any:
        return json.loads(self.command(*arguments))

    @contextlib.contextmanager
    def without_power(self, nodes: list[int]) -> Iterator[None]:
        """The nodes die without a last packet, so that no peer and no client sees a connection close."""
        for node in nodes:
            ip("rule add priority 100 blackhole", self.network.prefix(node))
        for node in nodes:
            self.kill(node)
        yield
        for node in nodes:
            ip("rule delete priority 100", self.network.prefix(node))
        self.restart(*nodes)
