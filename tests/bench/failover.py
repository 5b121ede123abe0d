#!/usr/bin/env python3
"""Repeatedly kills the node with the most leaders, and reports how long its groups were unavailable for writes.

    tests/bench/failover CAUCUS [KILLS]

CAUCUS is the binary. Three nodes run on loopback with default settings. After each kill, one key of every group is written
through the surviving nodes, and the outage ends when the last write is acknowledged. It therefore includes the election and the
time that routers and the placement group need to recover.
"""

import argparse
import concurrent.futures
import json
import os
import pathlib
import re
import signal
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from typing import Any

sys.dont_write_bytecode = True

import systems  # noqa: E402 - dont_write_bytecode must be set first

KEYS = 24
WRITE_TIMEOUT_S = 60
GOAL_S = 1.0


class Cluster(systems.Caucus):
    """A cluster whose nodes can be killed and restarted."""

    def start(self) -> None:
        super().start()
        said = (self.directory / "dev.log").read_text("utf-8", "replace")
        found = re.findall(r"^node (\d+) pid (\d+) ", said, re.MULTILINE)
        self.nodes = {int(node): int(pid) for node, pid in found}

    def ask(self, node: int, path: str) -> Any:
        with urllib.request.urlopen(f"http://{self.endpoints[node - 1]}{path}", timeout=10) as answer:
            return json.load(answer)

    def leader_of_most(self) -> int:
        leaders = [group["leader"] for group in self.ask(1, "/v1/cluster")["groups"]]
        return max(self.nodes, key=leaders.count)

    def key_of_each_group(self) -> list[str]:
        """Returns one key per group. The keys need different directories, because a directory maps to one group."""
        found: dict[int, str] = {}
        for number in range(KEYS):
            key = f"/failover-{number}/key"
            found.setdefault(self.ask(1, "/v1/ring?key=" + urllib.parse.quote(key, ""))["group"], key)
        return list(found.values())

    def revive(self, node: int) -> None:
        # This also drops `caucus dev`, which exits once all its children have died.
        self.processes = [process for process in self.processes if process.poll() is None]
        config = self.directory / "nodes" / f"node-{node}" / "caucus.toml"
        log = self.spawn(f"node-{node}", [str(self.binary), "server", "--config", str(config)])
        self.nodes[node] = self.processes[-1].pid
        self.wait_until(lambda: systems.fetch(f"http://{self.endpoints[node - 1]}/readyz"), log)

    def kill(self, node: int) -> None:
        os.kill(self.nodes[node], signal.SIGKILL)
        for process in self.processes:
            if process.pid == self.nodes[node]:
                process.wait()


def write(endpoint: str, key: str) -> None:
    """Retries a write until it is acknowledged, for at most a minute."""
    url = f"http://{endpoint}/v1/kv/{urllib.parse.quote(key, '')}"
    deadline = time.monotonic() + WRITE_TIMEOUT_S
    while True:
        request = urllib.request.Request(url, b"1", {"content-type": "application/json"}, method="PUT")
        try:
            with urllib.request.urlopen(request, timeout=10):
                return
        except OSError:
            if time.monotonic() > deadline:
                raise


def outage(cluster: Cluster, keys: list[str]) -> tuple[int, float]:
    """Kills a node, and returns its ID and the longest write outage of any group."""
    node = cluster.leader_of_most()
    left = [endpoint for at, endpoint in enumerate(cluster.endpoints, 1) if at != node]
    with concurrent.futures.ThreadPoolExecutor(len(keys)) as writers:
        cluster.kill(node)
        begun = time.monotonic()
        writes = [writers.submit(write, left[at % len(left)], key) for at, key in enumerate(keys)]
        for done in writes:
            done.result()
        took = time.monotonic() - begun
    cluster.revive(node)
    return node, took


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("caucus", type=pathlib.Path)
    parser.add_argument("kills", type=int, nargs="?", default=20)
    args = parser.parse_args()
    took = []
    with (tempfile.TemporaryDirectory() as directory,
          Cluster(args.caucus.resolve(), 6, pathlib.Path(directory)) as cluster):
        keys = cluster.key_of_each_group()
        for key in keys:
            write(cluster.endpoints[0], key)
        for number in range(1, args.kills + 1):
            node, seconds = outage(cluster, keys)
            took.append(seconds)
            print(f"{number:3}  node {node}  {seconds * 1000:5.0f} ms", flush=True)
    took.sort()
    quick = sum(seconds <= GOAL_S for seconds in took)
    print(f"median {took[len(took) // 2] * 1000:.0f} ms, longest {took[-1] * 1000:.0f} ms, "
          f"within {GOAL_S:.0f} s: {quick} of {len(took)}")


if __name__ == "__main__":
    main()
