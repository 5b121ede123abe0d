"""Measures gets and listings of two keys in two groups, while twelve clients keep writing both in transactions.

Rebalancing is off, so the keys stay in two groups. The oracle and the two leaders run on different nodes. Turns with and
without the readers alternate. Each kind of read has one client, which pauses between its requests and uses all nodes.
No request may fail, and each kind's p99 may be twice that of the transactions. The transactions must keep 90 % of their
throughput without readers, and 90 % of that of a baseline binary.
"""

import argparse
import collections
import contextlib
import dataclasses
import functools
import http.client
import json
import math
import random
import time
from concurrent.futures import ThreadPoolExecutor

from bench.delay import DelayedLinks
from bench.figures import Figure, figure_table
from bench.partial.systems import retry
from lib.pyharness import cli, report
from lib.pyharness.cluster import REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.system import Failed

WRITERS = 12
READER_PAUSE_MAX_S = 0.1
PREFIX = "/readers/"
TXN = "transaction"


@dataclasses.dataclass
class Turns:
    """The results of all turns of one configuration. The latencies include the failed requests."""

    latencies_ms: dict[str, list[float]] = dataclasses.field(default_factory=lambda: collections.defaultdict(list))
    commits: int = 0
    errors: int = 0

    def p99_ms(self, kind: str) -> float:
        ordered = sorted(self.latencies_ms[kind])
        return ordered[math.ceil(0.99 * len(ordered)) - 1]


def two_keys(cluster: Cluster) -> list[str]:
    """Returns the coordinator's key and the participant's."""
    by_group: dict[int, str] = {}
    for key in (f"{PREFIX}{number:02}/k" for number in range(100)):
        by_group.setdefault(cluster.request(f"/v1/ring?key={key}")["group"], key)
        if len(by_group) == 2:
            return list(by_group.values())
    raise Failed("all keys are in one group")


def place_leaders(cluster: Cluster) -> None:
    """Gives every cluster the same leaders, because their distances determine the throughput."""
    groups = [cluster.request(f"/v1/ring?key={key}")["group"] for key in two_keys(cluster)]
    for node, group in enumerate([0, *groups], 1):
        transfer = functools.partial(cluster.request, f"/v1/groups/{group}/transfer-leader", {"to": node})
        retry(f"node {node} to lead group {group}", transfer)


def read_paths(keys: list[str]) -> dict[str, str]:
    home, locked = keys
    return {"get in the coordinator": f"/v1/kv/{home}", "get in the participant": f"/v1/kv/{locked}",
            "global get in the participant": f"/v1/kv/{locked}?consistency=global",
            "listing": f"/v1/kv?prefix={PREFIX}", "global listing": f"/v1/kv?prefix={PREFIX}&consistency=global"}


def repeat(cluster: Cluster, path: str, body: str | None, end: float) -> list[tuple[float, float, int]]:
    """Repeats a read, or a transaction if there is a body. Returns the start, the end and the status of each request."""
    results = []
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(contextlib.closing(http.client.HTTPConnection(endpoint, timeout=REQUEST_TIMEOUT_S)))
                       for endpoint in cluster.endpoints]
        while (start := time.monotonic()) < end:
            connection = random.choice(connections)
            connection.request("POST" if body else "GET", path, body, {"content-type": "application/json"} if body else {})
            response = connection.getresponse()
            response.read()
            results.append((start, time.monotonic(), response.status))
            if not body:
                time.sleep(random.uniform(0, READER_PAUSE_MAX_S))
    return results


def turn(cluster: Cluster, seconds: int, has_readers: bool, turns: Turns) -> None:
    keys = two_keys(cluster)
    txn = json.dumps({"then": [{"put": {"key": key, "value": "v"}} for key in keys]})
    reads = read_paths(keys) if has_readers else {}
    end = time.monotonic() + seconds
    with ThreadPoolExecutor(WRITERS + len(reads)) as pool:
        clients = [(TXN, pool.submit(repeat, cluster, "/v1/txn", txn, end)) for _ in range(WRITERS)]
        clients += [(kind, pool.submit(repeat, cluster, path, None, end)) for kind, path in reads.items()]
    for kind, client in clients:
        for start, finish, status in client.result():
            turns.latencies_ms[kind].append(1000 * (finish - start))
            turns.commits += kind == TXN and status == 200 and finish <= end
            turns.errors += status != 200
    if two_keys(cluster) != keys:
        raise Failed("the keys have moved to other groups")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--baseline", type=cli.executable, metavar="CAUCUS", help="a second binary, which runs without readers")
    parser.add_argument("--delay", type=float, default=4, metavar="MS", help="the round trip between the nodes [4]")
    parser.add_argument("--seconds", type=cli.positive, default=6, help="the duration of a turn [6]")
    parser.add_argument("--rounds", type=cli.positive, default=3, help="the number of turns of each configuration [3]")


def run(options: argparse.Namespace) -> int:
    if not 0 <= options.delay <= 100:
        raise cli.UsageError("--delay must be from 0 to 100")
    with cli.scratch(options) as folder, DelayedLinks(options.delay) as links, contextlib.ExitStack() as stack:
        binaries = {"caucus": options.caucus} | ({"baseline": options.baseline} if options.baseline else {})
        clusters = [Cluster(name, folder, binary, ["cluster.groups=3"]) for name, binary in binaries.items()]
        for cluster in clusters:
            cluster.advertise = links.proxy
            stack.enter_context(cluster)
            place_leaders(cluster)
            turn(cluster, 1, False, Turns())
        mixed, alone = Turns(), {name: Turns() for name in binaries}
        for _ in range(options.rounds):
            turn(clusters[0], options.seconds, True, mixed)
            for cluster in clusters:
                turn(cluster, options.seconds, False, alone[cluster.name])
    seconds = options.rounds * options.seconds
    figures = [Figure(f"p99 of a {kind} ({len(latencies)} requests), to a transaction", "ms", mixed.p99_ms(kind), "≤ 2", True,
                      mixed.p99_ms(TXN)) for kind, latencies in mixed.latencies_ms.items() if kind != TXN]
    figures += [Figure(f"transactions, to {name} without readers", "/s", mixed.commits / seconds, "≥ 0.9", True,
                       turns.commits / seconds) for name, turns in alone.items()]
    figures.append(Figure("failed requests", "", sum(turns.errors for turns in (mixed, *alone.values())), "≤ 0"))
    print(report.plain(figure_table(figures, "with readers", "reference")))
    return int(any(figure.is_unmet() for figure in figures))
