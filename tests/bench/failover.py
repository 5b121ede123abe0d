"""Repeatedly kills the node with the most leaders, and reports how long its groups were unavailable for writes.

Three nodes run with six groups. After each kill, one key of every group is written through the surviving nodes, and the outage
ends when the last write is acknowledged. It therefore includes the election and the time that routers and the placement group
need to recover.
"""

import argparse
import concurrent.futures
import time
import urllib.parse
import urllib.request

from lib.pyharness import cli
from lib.pyharness.cluster import Cluster, dev_settings

GROUPS = 6
KEYS = 24
WRITE_TIMEOUT_S = 60
GOAL_S = 1.0


def key_of_each_group(cluster: Cluster) -> list[str]:
    """Returns one key per group. The keys need different directories, because a directory maps to one group."""
    found: dict[int, str] = {}
    for number in range(KEYS):
        key = f"/failover-{number}/key"
        found.setdefault(cluster.request("/v1/ring?key=" + urllib.parse.quote(key, ""))["group"], key)
    return list(found.values())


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
    leaders = [group["leader"] for group in cluster.request("/v1/cluster")["groups"]]
    node = max(sorted(cluster.nodes), key=leaders.count)
    left = [endpoint for at, endpoint in enumerate(cluster.endpoints, 1) if at != node]
    with concurrent.futures.ThreadPoolExecutor(len(keys)) as writers:
        begun = time.monotonic()
        cluster.kill(node)
        writes = [writers.submit(write, left[at % len(left)], key) for at, key in enumerate(keys)]
        for done in writes:
            done.result()
        took = time.monotonic() - begun
    cluster.restart(node)
    return node, took


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("kills", type=cli.positive, nargs="?", default=20, metavar="KILLS", help="the number of kills [20]")


def run(options: argparse.Namespace) -> int:
    took = []
    settings = [*dev_settings(), f"cluster.groups={GROUPS}"]
    with cli.scratch(options) as directory, Cluster("caucus", directory, options.caucus, settings) as cluster:
        keys = key_of_each_group(cluster)
        for key in keys:
            write(cluster.endpoints[0], key)
        for number in range(1, options.kills + 1):
            node, seconds = outage(cluster, keys)
            took.append(seconds)
            print(f"{number:3}  node {node}  {seconds * 1000:5.0f} ms", flush=True)
    took.sort()
    quick = sum(seconds <= GOAL_S for seconds in took)
    print(f"median {took[len(took) // 2] * 1000:.0f} ms, longest {took[-1] * 1000:.0f} ms, "
          f"within {GOAL_S:.0f} s: {quick} of {len(took)}")
    return 0
