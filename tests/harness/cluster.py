"""A Caucus cluster of separate server processes, which a measurement can kill, restart and extend."""

import collections
import json
import math
import os
import pathlib
import re
import subprocess
import time
import urllib.request
from collections.abc import Sequence
from typing import Any

from machine import peak_rss_bytes, settle, total_cpu_seconds
from systems import HOST, NODES, Failed, System, fetch, free_ports
from targets import Measurement

ALL_ROLES = ("router", "shard", "placement")
COMMAND_TIMEOUT_S = 1800
REQUEST_TIMEOUT_S = 60
COMPACTED_RECORDS = "caucus_shard_compacted_records_total"
COMPACTION_START_TIMEOUT_S = 30
# Each replica checks for new compactions at this interval.
COMPACTION_SPREAD_S = 5


class Cluster(System):
    """Nodes with automatic rebalancing disabled. By default they divide the machine's memory among them.

    `roles` lists the roles of each node. The first three nodes form the placement group.
    """

    def __init__(self, name: str, directory: pathlib.Path, binary: pathlib.Path, settings: Sequence[str] = (),
                 roles: Sequence[Sequence[str]] = (ALL_ROLES,) * NODES) -> None:
        super().__init__(name, directory)
        self.binary = binary
        self.roles = roles
        memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        chosen = {"balance.auto": "false", "node.memory_bytes": str(memory // len(roles))}
        chosen |= dict(setting.split("=", 1) for setting in settings)
        self.settings = [word for key, value in chosen.items() for word in ("--set", f"{key}={value}")]
        self.peers: list[str] = []
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.killed_rss_bytes_max = 0

    def start(self) -> None:
        count = len(self.roles)
        addresses = [f"{HOST}:{port}" for port in free_ports(2 * count)]
        self.endpoints, listening = addresses[:count], addresses[count:]
        self.peers = [self.advertise(address) for address in listening]
        founders = ", ".join(f'{{ id = {node}, peer = "{peer}" }}' for node, peer in enumerate(self.peers[:NODES], 1))
        self.directory.mkdir(parents=True)
        for node, (client, peer, roles) in enumerate(zip(self.endpoints, listening, self.roles, strict=True), 1):
            (self.directory / f"n{node}.toml").write_text(
                f'[node]\nid = {node}\ndata_dir = "n{node}"\nroles = {json.dumps(roles)}\n'
                f'[listen]\nclient = "{client}"\npeer = "{peer}"\nadvertise_peer = "{self.peers[node - 1]}"\n'
                f"[cluster]\ninitial_placement = [{founders}]\n")
            self.launch(node)
        for node in self.nodes:
            self.await_ready(node, self.endpoints[node - 1])

    def settings_of(self, node: int) -> list[str]:
        return self.settings

    def launch(self, node: int) -> None:
        self.spawn(f"n{node}", [str(self.binary), "server", "--config", f"n{node}.toml", *self.settings_of(node)])
        self.nodes[node] = self.processes[-1]

    def await_ready(self, node: int, endpoint: str) -> None:
        self.wait_until(lambda: fetch(f"http://{endpoint}/readyz"), self.directory / f"n{node}.log")

    def kill(self, node: int) -> None:
        self.killed_rss_bytes_max = self.rss_bytes_max()
        process = self.nodes.pop(node)
        process.kill()
        process.wait()
        self.processes.remove(process)

    def restart(self, node: int) -> float:
        """Starts a killed node, and returns the seconds until it is ready."""
        begin = time.monotonic()
        self.launch(node)
        self.await_ready(node, self.endpoints[node - 1])
        return time.monotonic() - begin

    def join(self) -> int:
        """Adds an empty node that receives no client requests, and returns its number."""
        node = len(self.nodes) + 1
        client, peer = (f"{HOST}:{port}" for port in free_ports(2))
        self.spawn(f"n{node}", [str(self.binary), "join", "--seed", self.peers[0], "--data-dir", f"n{node}",
                                "--listen-client", client, "--listen-peer", peer, *self.settings])
        self.nodes[node] = self.processes[-1]
        self.await_ready(node, client)
        return node

    def rss_bytes_max(self) -> int:
        """Returns the highest peak RSS of any node, including killed processes."""
        return max(self.killed_rss_bytes_max, *map(peak_rss_bytes, self.pids()))

    def command(self, *arguments: object) -> None:
        """Runs a CLI command against this cluster."""
        command = [str(self.binary), *map(str, arguments), "--timeout", str(REQUEST_TIMEOUT_S),
                   "--endpoints", ",".join(f"http://{endpoint}" for endpoint in self.endpoints)]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=COMMAND_TIMEOUT_S, check=False)
        if done.returncode:
            raise Failed(f"`{' '.join(command)}` exited with {done.returncode}: {done.stderr.strip()[-500:]}")

    def request(self, path: str, body: object = None) -> Any:
        """A GET, or a POST if there is a body; both bodies are JSON."""
        data = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(f"http://{self.endpoints[0]}{path}", data, REQUEST_TIMEOUT_S) as response:
            return json.load(response)

    def metric(self, name: str) -> float:
        """The sum over all nodes of a metric without labels."""
        texts = "".join(fetch(f"http://{endpoint}/metrics") for endpoint in self.endpoints)
        return sum(map(float, re.findall(rf"^{name} (\S+)$", texts, re.MULTILINE)))

    def quantile_bound(self, name: str, quantile: float) -> float:
        """The upper bound of the bucket that holds a quantile of a histogram without labels, over all nodes."""
        texts = "".join(fetch(f"http://{endpoint}/metrics") for endpoint in self.endpoints)
        counts = collections.Counter[float]()
        for bound, count in re.findall(rf'^{name}_bucket{{le="(\S+)"}} (\d+)$', texts, re.MULTILINE):
            counts[float(bound)] += int(count)
        return min((bound for bound, count in counts.items() if count >= quantile * counts[math.inf]), default=math.inf)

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


class ZonedCluster(Cluster):
    """Each node has its own zone, and the oracle and all leaders are in the first one."""

    def __init__(self, name: str, directory: pathlib.Path, binary: pathlib.Path) -> None:
        super().__init__(name, directory, binary, ["balance.auto=true", "balance.leader_zone=zone-1"])

    def settings_of(self, node: int) -> list[str]:
        return [*self.settings, "--set", f"node.zone=zone-{node}"]

    def start(self) -> None:
        super().start()
        self.wait_until(lambda: self.leaders() == {1}, self.directory / "n1.log")

    def leaders(self) -> set[int | None]:
        oracle = int(self.request("/v3/maintenance/status", {}).get("leader", 0))
        return {oracle, *(group["leader"] for group in self.request("/v1/cluster")["groups"])}


def setting(text: str) -> str:
    """The argparse type of the option `--set`."""
    if "=" not in text:
        raise ValueError(text)
    return text
