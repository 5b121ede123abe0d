"""The parts `children`, `restoration` and `restart`, in which many clients act at once."""

import argparse
import pathlib
import time
from collections.abc import Callable, Iterator
from typing import Any

from bench import binaries, turns
from bench.competitors import DEFAULT_SETTINGS, Zookeeper
from bench.figures import Figure, ratio
from bench.overload import fleet
from lib.pyharness import machine
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import System

RESTORATION_SESSION_TIMEOUT_S = 30
# The label, the unit and the bound of each figure.
FIGURES = {
    "client_cpu": ("clients' CPU time", "s", ""), "seconds": ("duration", "s", ""), "listings": ("listings", "", ""),
    "listing_cpu": ("servers' CPU time per listing", "µs", ""), "failed": ("failed replacements", "", "≤ 0"),
    "behind": ("watchers that did not catch up", "", "≤ 0"), "missed": ("watchers without exactly one event", "", "≤ 0"),
    "lost": ("lost sessions", "", "≤ 0"), "lost_connections": ("lost connections", "", "")}


def timed(system: System, clients: fleet.Fleet, command: str, **arguments: Any) -> Measurement:
    begin, cpu_s, client_cpu_s = time.monotonic(), machine.total_cpu_seconds(system), clients.cpu_seconds()
    return {**clients.run(command, **arguments), "seconds": time.monotonic() - begin,
            "cpu": machine.total_cpu_seconds(system) - cpu_s, "client_cpu": clients.cpu_seconds() - client_cpu_s}


def compared(options: argparse.Namespace, directory: pathlib.Path, part: str,
             herd: Callable[[System, list[str], fleet.Fleet], Measurement]) -> Iterator[list[Figure]]:
    def measure(system: System) -> Measurement:
        note(f"{part}: {system.name}")
        with system, fleet.started() as clients:
            endpoints = system.listeners["zookeeper"] if isinstance(system, Cluster) else system.endpoints
            return {**herd(system, endpoints, clients), **clients.run("check-sessions")}

    ours, theirs = {}, {}
    if "caucus" in options.systems:
        ours = measure(Cluster("caucus", directory, options.caucus, [*DEFAULT_SETTINGS, *options.set], protocols=["zookeeper"]))
    if "zookeeper" in options.systems:
        theirs = measure(Zookeeper("zookeeper", directory, binaries.zookeeper()))
    if ours or theirs:
        cpu_bound = "≤ 1.5" if ours and theirs else ""
        yield [Figure(f"{part}: servers' CPU time", "s", ours.get("cpu"), cpu_bound, True, theirs.get("cpu")),
               *(Figure(f"{part}: {what}", unit, ours.get(name), bound if ours else "", baseline=theirs.get(name))
                 for name, (what, unit, bound) in FIGURES.items() if name in ours | theirs)]


def children_figures(options: argparse.Namespace, directory: pathlib.Path) -> Iterator[list[Figure]]:
    def herd(system: System, endpoints: list[str], clients: fleet.Fleet) -> Measurement:
        clients.run("open-sessions", endpoints=endpoints, clients=options.sessions, seconds=fleet.TTL_S)
        clients.run("watch-children")
        # The first deployment warms up ZooKeeper's JIT compiler.
        clients.run("deploy", seconds=options.deployment / 2)
        measured = timed(system, clients, "deploy", seconds=options.deployment)
        return measured | {"listing_cpu": ratio(1e6 * measured["cpu"], measured["listings"])}

    return compared(options, directory, "children", herd)


def restoration_figures(options: argparse.Namespace, directory: pathlib.Path) -> Iterator[list[Figure]]:
    def herd(system: System, endpoints: list[str], clients: fleet.Fleet) -> Measurement:
        clients.run("prepare-watches", endpoints=endpoints, clients=options.sessions, watches=options.watches,
                    seconds=RESTORATION_SESSION_TIMEOUT_S)
        turns.drain(system)
        system.end(system.processes[0])
        return {**timed(system, clients, "await-watches"), **clients.run("trigger-watches", watches=options.watches)}

    return compared(options, directory, "restoration", herd)


def restart_figures(options: argparse.Namespace, directory: pathlib.Path) -> Iterator[list[Figure]]:
    if "caucus" not in options.systems:
        return
    with Cluster("caucus", directory, options.caucus, [*DEFAULT_SETTINGS, *options.set]) as cluster, fleet.started() as clients:
        clients.run("grant-leases", endpoints=cluster.endpoints, clients=options.clients, seconds=fleet.TTL_S)
        time.sleep(fleet.TTL_S / 3)
        if lost := clients.run("check-leases")["lost"]:
            note(f"restart: {lost} leases were lost before the restart")
        nodes, cpu_s = list(cluster.nodes), clients.cpu_seconds()
        for node in nodes:
            cluster.kill(node)
        ready_s = cluster.restart(*nodes)
        # A new leader extends every lease, so an expiry takes more than one TTL.
        time.sleep(2 * fleet.TTL_S)
        leases = clients.run("check-leases")
        yield [Figure(f"restart: expired leases of {options.clients:,}", "", leases["expired"], "≤ 0"),
               Figure("restart: surviving leases that the client reported as lost", "", leases["lost"] - leases["expired"]),
               Figure("restart: time until all nodes are ready", "s", ready_s),
               Figure("restart: servers' CPU time", "s", machine.total_cpu_seconds(cluster)),
               Figure("restart: clients' CPU time", "s", clients.cpu_seconds() - cpu_s)]
