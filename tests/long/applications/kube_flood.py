"""A flood through one API server, and the latencies of another one."""

import base64
import contextlib
import http.client
import json
import math
import multiprocessing
import os
import pathlib
import random
import re
import secrets
import ssl
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

from bench.figures import Figure
from lib.pyharness import machine, manual
from lib.pyharness.system import Failed, die_with_parent
from long.applications.kube_apiserver import CONFIG_MAPS_PATH, ApiServer
from long.applications.kube_clients import SECRETS_PATH

GUIDE = "docs/operate/sharing.md"
# The limits of the guide's role for tenants, by their option of `caucus role set`.
ALLOWANCE = {name: int(value) for name, value in re.findall(r"--(\S+) (\d+)", manual.block(GUIDE, "Preparing the cluster"))}
METHODS = ("PATCH", "GET")
RATE = 40
CLIENTS = 8
FLOOD_CLIENTS = 4
LISTED_OBJECTS = 200
LISTED_BYTES = 100_000
WRITTEN_BYTES = 500_000
# An update transfers its object in the request, and both versions in the watch event.
TRANSFERS = {"PATCH": 3, "GET": 1}
TURNS = 3
TURN_S = 12
CONTROL_S = 6

Latencies = dict[str, list[float]]


class Client(http.client.HTTPSConnection):
    """One connection to an API server."""

    def __init__(self, endpoint: str, certificate: pathlib.Path, token: str) -> None:
        super().__init__(endpoint, timeout=70, context=ssl.create_default_context(cafile=certificate))
        self.fields = {"authorization": f"Bearer {token}", "accept": "application/vnd.kubernetes.protobuf",
                       "content-type": "application/merge-patch+json"}
        self.connect()

    def call(self, method: str, path: str) -> int:
        """Reads or rewrites objects, and returns the size of the response."""
        patch = json.dumps({"metadata": {"annotations": {"update": secrets.token_hex()}}})
        self.request(method, path, patch.encode() if method == "PATCH" else None, self.fields)
        response = self.getresponse()
        body = response.read()
        if response.status != http.HTTPStatus.OK:
            raise Failed(f"{method} {path} returned {response.status}: {body[:300]!r}")
        return len(body)


def address(server: ApiServer) -> tuple[str, pathlib.Path, str]:
    return server.endpoints[0], server.certificate, server.token


def make_idle(pid: int) -> None:
    """Gives idle priority to all threads of a session leader, and to the scheduler's group for its session."""
    process = pathlib.Path(f"/proc/{pid}")
    for thread in (process / "task").iterdir():
        os.sched_setscheduler(int(thread.name), os.SCHED_IDLE, os.sched_param(0))
    if (process / "autogroup").exists():
        (process / "autogroup").write_text("19")


def start_flooder() -> None:
    die_with_parent()
    os.setsid()
    make_idle(os.getpid())


def flood(target: tuple[str, pathlib.Path, str], until: float) -> int:
    """Lists and writes without a pause, and estimates the bytes to and from the store. The health check must keep passing."""
    def send(request: tuple[str, str]) -> int:
        total = 0
        with contextlib.closing(Client(*target)) as client:
            while time.monotonic() < until:
                total += TRANSFERS[request[0]] * client.call(*request)
        return total

    requests = [("PATCH", f"{SECRETS_PATH}/large-{number}") for number in range(FLOOD_CLIENTS)]
    requests += [("GET", f"{CONFIG_MAPS_PATH}?limit=20")] * FLOOD_CLIENTS
    with ThreadPoolExecutor(len(requests)) as pool, contextlib.closing(Client(*target)) as probe:
        totals = pool.map(send, requests)
        while time.monotonic() < until:
            probe.call("GET", "/livez/etcd")
            time.sleep(1)
        return sum(totals)


def measure(server: ApiServer, seconds: int, latencies_ms: Latencies) -> None:
    """Each latency starts at the request's scheduled time, so a stall also counts for the requests that it holds up."""
    def send(client: Client, method: str, first: int) -> None:
        with contextlib.closing(client):
            for number in range(first, seconds * RATE, CLIENTS):
                due = start + (number + random.random()) / RATE
                time.sleep(max(0, due - time.monotonic()))
                client.call(method, f"{CONFIG_MAPS_PATH}/small-{first}")
                latencies_ms.setdefault(method, []).append(1000 * (time.monotonic() - due))

    clients = [(Client(*address(server)), method, first) for method in METHODS for first in range(CLIENTS)]
    start = time.monotonic() + 0.05
    with ThreadPoolExecutor(len(clients)) as pool:
        for future in [pool.submit(send, *client) for client in clients]:
            future.result()


def populate(quiet: ApiServer, noisy: ApiServer) -> None:
    for server, path, name, count, size in ((quiet, CONFIG_MAPS_PATH, "small", CLIENTS, 100),
                                            (noisy, CONFIG_MAPS_PATH, "listed", LISTED_OBJECTS, LISTED_BYTES),
                                            (noisy, SECRETS_PATH, "large", FLOOD_CLIENTS, WRITTEN_BYTES)):
        field = "data" if path == SECRETS_PATH else "binaryData"
        for number in range(count):
            value = base64.b64encode(random.randbytes(size)).decode()
            server.read(path, "POST", {"metadata": {"name": f"{name}-{number}"}, field: {"value": value}})


def p99(values: list[float]) -> float:
    return sorted(values)[math.ceil(0.99 * len(values)) - 1]


def compare(quiet: ApiServer, noisy: ApiServer) -> list[Figure]:
    """Alternates control turns and floods. The flood has its own process, which does not share the interpreter's lock."""
    control, beside, flooded_bytes, flooded_s = Latencies(), Latencies(), 0, 0.0
    make_idle(noisy.pids()[0])
    measure(quiet, 1, {})
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), start_flooder) as flooder:
        flooder.submit(flood, address(noisy), 0).result()
        for turn in range(TURNS + 1):
            # The rest of a flood must not raise the reference.
            machine.settle(quiet.store, 3)
            measure(quiet, CONTROL_S, control)
            if turn < TURNS:
                start = time.monotonic()
                flooding = flooder.submit(flood, address(noisy), start + TURN_S)
                measure(quiet, TURN_S, beside)
                flooded_bytes += flooding.result()
                flooded_s += time.monotonic() - start
    # The bound fails a run in which other programs have starved the flood.
    share = 100 * flooded_bytes / flooded_s / ALLOWANCE["bytes-per-s"]
    return [*(Figure(f"p99 of a {method}", "ms", p99(beside[method]), "≤ 3", True, p99(control[method])) for method in METHODS),
            Figure("the flood's traffic, of one node's allowance", "%", share, "≥ 50")]
