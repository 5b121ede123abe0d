"""A Caucus cluster of separate server processes, which a run can kill, restart and extend."""

import collections
import json
import math
import pathlib
import re
import signal
import subprocess
import time
import urllib.request
from collections.abc import Sequence
from typing import Any

from lib.pyharness.machine import MEMORY_BYTES, Measurement, cores, peak_rss_bytes, settle, total_cpu_seconds
from lib.pyharness.system import HOST, NODES, Failed, System, fetch, free_ports

ALL_ROLES = ("router", "shard", "placement")
COMMAND_TIMEOUT_S = 1800
REQUEST_TIMEOUT_S = 60
COMPACTED_RECORDS = "caucus_shard_compacted_records_total"
COMPACTION_START_TIMEOUT_S = 30
# Each replica checks for new compactions at this interval.
COMPACTION_SPREAD_S = 5
# Nodes outside loopback that have no secret file need this variable to create a cluster.
PERMIT_CREATION = {"CAUCUS_CLUSTER_CREATE_BEFORE": "2100-01-01T00:00:00Z"}


class Cluster(System):
    """Nodes with automatic rebalancing disabled. By default they divide the machine's memory among them.

    `roles` lists the roles of each node. The first three nodes form the placement group. `protocols` lists the optional
    listeners, `zookeeper` and `dns`, whose endpoints are then in `listeners`.
    """

    # All nodes stop at once, so they skip the leadership transfers that SIGTERM would start.
    STOP_SIGNAL = signal.SIGINT
    CHECKS_EXITS = True

    def __init__(self, name: str, directory: pathlib.Path, binary: pathlib.Path, settings: Sequence[str] = (),
                 roles: Sequence[Sequence[str]] = (ALL_ROLES,) * NODES, protocols: Sequence[str] = ()) -> None:
        super().__init__(name, directory)
        self.binary = binary
        self.roles = roles
        chosen = {"balance.auto": "false", "node.memory_bytes": str(MEMORY_BYTES // len(roles))}
        if len(roles) < NODES:
            chosen |= dict.fromkeys(("cluster.initial_nodes", "cluster.replication"), str(len(roles)))
        chosen |= dict(setting.split("=", 1) for setting in settings)
        self.settings = [word for key, value in chosen.items() for word in ("--set", f"{key}={value}")]
        self.listeners: dict[str, list[str]] = {kind: [] for kind in ("client", "peer", *protocols)}
        self.peers: list[str] = []
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.killed_rss_bytes_max = 0

    def start(self) -> None:
        ports = iter(free_ports(len(self.listeners) * len(self.roles)))
        self.listeners = {kind: [f"{HOST}:{next(ports)}" for _ in self.roles] for kind in self.listeners}
        self.endpoints = list(self.listeners["client"])
        self.peers = [self.advertise(address) for address in self.listeners["peer"]]
        self.directory.mkdir(parents=True)
        for node in range(1, len(self.roles) + 1):
            self.configure(node)
            self.launch(node)
        for node in self.nodes:
            self.await_ready(node, self.endpoints[node - 1])

    def config_file(self, node: int) -> pathlib.Path:
        return self.directory / f"n{node}.toml"

    def configure(self, node: int) -> None:
        founders = ", ".join(f'{{ id = {member}, peer = "{peer}" }}' for member, peer in enumerate(self.peers[:NODES], 1))
        listeners = "".join(f'{kind} = "{addresses[node - 1]}"\n' for kind, addresses in self.listeners.items())
        self.config_file(node).write_text(
            f'[node]\nid = {node}\ndata_dir = "n{node}"\nroles = {json.dumps(self.roles[node - 1])}\n'
            f'[listen]\n{listeners}advertise_peer = "{self.peers[node - 1]}"\n'
            f"[cluster]\ninitial_placement = [{founders}]\n")

    def settings_of(self, node: int) -> list[str]:
        return self.settings

    def launch(self, node: int) -> None:
        self.spawn(f"n{node}", [str(self.binary), "server", "--config", str(self.config_file(node)), *self.settings_of(node)])
        self.nodes[node] = self.processes[-1]

    def await_ready(self, node: int, endpoint: str) -> None:
        self.wait_until(lambda: fetch(f"http://{endpoint}/readyz"), self.directory / f"n{node}.log")

    def kill(self, node: int, sign: signal.Signals = signal.SIGKILL) -> None:
        """Signals a node, and waits until it has exited."""
        self.killed_rss_bytes_max = self.rss_bytes_max()
        self.end(self.nodes.pop(node), sign)

    def restart(self, *nodes: int) -> float:
        """Starts killed nodes with the current `binary`, and returns the seconds until all are ready."""
        begin = time.monotonic()
        for node in nodes:
            self.launch(node)
        for node in nodes:
            self.await_ready(node, self.endpoints[node - 1])
        return time.monotonic() - begin

    def join(self, *arguments: str) -> tuple[int, str]:
        """Adds an empty node, and returns its number and its client endpoint, which is not added to `endpoints`."""
        node = len(self.nodes) + 1
        client, peer = (f"{HOST}:{port}" for port in free_ports(2))
        self.spawn(f"n{node}", [str(self.binary), "join", "--seed", self.peers[0], "--data-dir", f"n{node}",
                                "--listen-client", client, "--listen-peer", peer, *arguments])
        self.nodes[node] = self.processes[-1]
        self.await_ready(node, client)
        return node, client

    def rss_bytes_max(self) -> int:
        """Returns the highest peak RSS of any node, including killed processes."""
        return max(self.killed_rss_bytes_max, *map(peak_rss_bytes, self.pids()))

    def command_line(self, *arguments: object) -> list[str]:
        return [str(self.binary), *map(str, arguments), "--timeout", str(REQUEST_TIMEOUT_S),
                "--endpoints", ",".join(f"http://{endpoint}" for endpoint in self.endpoints)]

    def command(self, *arguments: object) -> str:
        """Runs a CLI command against this cluster, and returns its output."""
        command = self.command_line(*arguments)
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=COMMAND_TIMEOUT_S, check=False)
        if done.returncode:
            raise Failed(f"`{' '.join(command)}` exited with {done.returncode}: {done.stderr.strip()[-500:]}")
        return done.stdout

    def request(self, path: str, body: object = None) -> Any:
        """A GET, or a POST if there is a body; both bodies are JSON."""
        data = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(f"http://{self.endpoints[0]}{path}", data, REQUEST_TIMEOUT_S) as response:
            return json.load(response)

    def scrape(self) -> str:
        """Returns the metrics of all nodes."""
        pages = []
        for endpoint in self.endpoints:
            with urllib.request.urlopen(f"http://{endpoint}/metrics", timeout=REQUEST_TIMEOUT_S) as response:
                pages.append(response.read().decode())
        return "".join(pages)

    def metric(self, name: str) -> float:
        """The sum over all nodes of a metric without labels."""
        return metric_sum(self.scrape(), name)

    def buckets(self, name: str) -> collections.Counter[float]:
        """The cumulative counts of a histogram without labels, by upper bound, over all nodes."""
        counts = collections.Counter[float]()
        for bound, count in re.findall(rf'^{name}_bucket{{le="(\S+)"}} (\d+)$', self.scrape(), re.MULTILINE):
            counts[float(bound)] += int(count)
        return counts

    def revision(self) -> int:
        return int(self.request("/v3/kv/range", {"key": "AA=="})["header"]["revision"])

    def compact(self) -> None:
        """Discards all history."""
        self.command("compact", self.revision())

    def compact_and_wait(self) -> Measurement:
        """Replicas remove the records some seconds later. The figures run from that start until the nodes are idle."""
        before = removed = self.metric(COMPACTED_RECORDS)
        self.compact()
        deadline = time.monotonic() + COMPACTION_START_TIMEOUT_S
        while removed == before:
            if time.monotonic() > deadline:
                raise Failed(f"the compaction has removed no records after {COMPACTION_START_TIMEOUT_S} s")
            begin, cpu_s = time.monotonic(), total_cpu_seconds(self)
            time.sleep(0.25)
            removed = self.metric(COMPACTED_RECORDS)
        # Replicas start at different times, and a paced removal can look idle, so the count must have stopped rising too.
        while True:
            end = settle(self, 120)
            time.sleep(max(0, begin + COMPACTION_SPREAD_S - time.monotonic()))
            earlier, removed = removed, self.metric(COMPACTED_RECORDS)
            if removed == earlier:
                return {"seconds": end - begin, "cpu_s": total_cpu_seconds(self) - cpu_s, "records": int(removed - before)}


def dev_settings(nodes: int = NODES) -> list[str]:
    """Returns the settings with which a `Cluster` matches `caucus dev`: the nodes divide the cores, and rebalancing is on."""
    return [f"node.threads={max(1, cores() // nodes)}", "balance.auto=true"]


def metric_sum(text: str, name: str) -> float:
    return sum(map(float, re.findall(rf"^{name} (\S+)$", text, re.MULTILINE)))


def quantile_bound(buckets: collections.Counter[float], quantile: float) -> float:
    """The upper bound of the bucket that holds a quantile."""
    return min((bound for bound, count in buckets.items() if count >= quantile * buckets[math.inf]), default=math.inf)
