"""The part `maintenance`: the delay of events during a rolling restart and a vnode move."""

import argparse
import contextlib
import http.client
import itertools
import json
import math
import pathlib
import random
import signal
import threading
import time

from bench.competitors import DEFAULT_SETTINGS
from bench.figures import Figure
from bench.watches import clients
from lib.pyharness import machine
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import note
from lib.pyharness.system import NODES, REQUEST_ERRORS, Failed, await_condition

WRITERS = 64
DELAY_BOUND = "≤ 3"


class Writers:
    """An open loop of puts to random keys. A put carries its scheduled time, and is retried on the next node."""

    def __init__(self, endpoints: list[str], keys: list[str], rate: int) -> None:
        self.endpoints, self.keys = endpoints, keys
        self.schedule = itertools.count(time.monotonic(), 1 / rate)
        self.acknowledged: list[float] = []
        self.stopping = threading.Event()

    def write(self, number: int) -> None:
        choices = random.Random(number)
        connections = [http.client.HTTPConnection(endpoint, timeout=clients.REQUEST_TIMEOUT_S) for endpoint in self.endpoints]
        while not self.stopping.wait((due := next(self.schedule)) - time.monotonic()):
            body = json.dumps(clients.timestamped(choices.choice(self.keys), due)).encode()
            for attempt in itertools.count(1):
                if self.put(connections[(number + attempt) % NODES], body):
                    self.acknowledged.append(due)
                    break
                if attempt % NODES == 0 and self.stopping.wait(clients.POLL_S):
                    break

    @staticmethod
    def put(connection: http.client.HTTPConnection, body: bytes) -> bool:
        with contextlib.suppress(*REQUEST_ERRORS):
            connection.request("POST", "/v3/kv/put", body)
            response = connection.getresponse()
            response.read()
            return response.status == http.client.OK
        connection.close()
        return False


def rolling_restart(cluster: Cluster, options: argparse.Namespace) -> None:
    for node in range(1, NODES + 1):
        cluster.kill(node, signal.SIGTERM)
        cluster.restart(node)
        time.sleep(options.pause)


def move(cluster: Cluster, options: argparse.Namespace) -> None:
    path = f"/v1/ring?key={clients.DIRECTORY}0"
    location = cluster.request(path)
    target = location["group"] % NODES + 1
    cluster.command("vnode", "move", location["vnode"], "--to", target)
    await_condition("new owner of the vnode", lambda: cluster.request(path)["group"] == target, options.timeout)
    time.sleep(options.pause)


def phase_figures(name: str, begin: float, end: float, delays: list[tuple[float, float]]) -> list[Figure]:
    own = sorted(delay for written, delay in delays if begin <= written < end)
    return [Figure(f"{name}: {what} delay", "s", own[math.ceil(share * len(own)) - 1] if own else None, bound)
            for what, share, bound in (("p99 of the", 0.99, DELAY_BOUND), ("longest", 1, ""))]


def figures(options: argparse.Namespace, directory: pathlib.Path) -> list[Figure]:
    keys, phases = clients.watched_keys(options.watches), []
    settings = [*DEFAULT_SETTINGS, "balance.auto=false", f"cluster.groups={NODES}", *options.set]
    with Cluster("caucus", directory, options.caucus, settings) as cluster:
        watchers = clients.Watchers(cluster.endpoints, keys, cluster.revision())
        with watchers.running():
            if not watchers.wait(lambda: sum(watchers.created) >= len(keys), options.timeout):
                raise Failed(f"the nodes have created only {sum(watchers.created):,} watches")
            machine.settle(cluster)
            start, writers = time.monotonic(), Writers(cluster.endpoints, keys, options.rate)
            with clients.threads(writers.write, WRITERS, writers.stopping):
                time.sleep(options.pause)
                phases.append(("before maintenance", start, time.monotonic()))
                for name, action in (("rolling restart", rolling_restart), ("vnode move", move)):
                    note(f"starting the {name}")
                    action(cluster, options)
                    phases.append((name, phases[-1][2], time.monotonic()))
            stored = clients.stored_versions(cluster.endpoints[0])
            note(f"waiting for the rest of {sum(stored.values()):,} events")
            watchers.wait(lambda: not watchers.missing(stored), options.timeout)
    undelivered = set(writers.acknowledged) - {written for written, _ in watchers.delays}
    delays = [*watchers.delays, *((written, math.inf) for written in undelivered)]
    rate = len(writers.acknowledged) / (phases[-1][2] - start)
    return [*(figure for phase in phases for figure in phase_figures(*phase, delays)),
            Figure("maintenance: puts, relative to the schedule", "/s", rate, "≥ 0.95", True, options.rate),
            Figure("maintenance: resumed watches", "", sum(watchers.created) - len(keys), f"≥ {len(keys)}"),
            Figure("maintenance: missing events", "", max(watchers.missing(stored), len(undelivered)), "≤ 0"),
            Figure("maintenance: repeated or reordered events", "", watchers.repeated(), "≤ 0")]
