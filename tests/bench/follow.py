"""Measures follower mode: the lag, the pause of a promotion, the first copy, and the cost of a standby.

lag         `bench kubernetes` loads etcd. A probe writes to etcd 50 times per second, and the lag of a write runs from its
            response to its event in a watch on the follower. A control run puts the same load on etcd without a follower, and
            gives the baseline of etcd's figures. CPU times include the preload. A failed request fails the run.
pause       One client writes continuously during a planned promotion. The pause is the longest time between two
            acknowledged writes in any round. The client of a standby alternates between both clusters after an error.
copy        The time until a new cluster follows a store of pods, beside the time to restore a backup of the same pods.
throughput  Puts per CPU second of a primary whose standby is 50 ms away, beside those of a primary without one. The CPU
            time includes the standby's catch-up after each turn.

Every cluster has three nodes. On a small machine, `--etcd-members 1` leaves the cores to the follower.
"""

import argparse
import base64
import concurrent.futures
import contextlib
import dataclasses
import http.client
import itertools
import json
import math
import pathlib
import shutil
import statistics
import threading
import time
import urllib.request
from collections.abc import Callable, Sequence
from typing import Any

from bench import binaries, load, pods
from bench.competitors import Etcd
from bench.delay import DelayedLinks
from bench.figures import Figure, figure_table
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import COMMAND_TIMEOUT_S, REQUEST_TIMEOUT_S, Cluster
from lib.pyharness.system import NODES, REQUEST_ERRORS, Failed, System, await_condition

SOURCES = ("etcd", "caucus")
PROBE_KEY = "/probe/key"
PROBE_PAUSE_S = 0.02
# The p99 of fewer samples would be little more than their maximum.
SAMPLES_MIN = 300
# `bench kubernetes` writes this key after its preload.
PRELOADED_KEY = "/bench/compact_rev_key"
WARMUP_S = 5
LEASES = 100
# The number of writes before and after a promotion.
MARGIN_WRITES = 200
ROUND_TRIP_MS = 50
TURN_S = 4


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Gateway:
    """A connection to etcd's JSON gateway, which etcd and Caucus both serve."""

    def __init__(self, endpoint: str) -> None:
        self.connection = http.client.HTTPConnection(endpoint, timeout=REQUEST_TIMEOUT_S)

    def call(self, path: str, body: object) -> Any:
        try:
            self.connection.request("POST", f"/v3/{path}", json.dumps(body).encode())
            response = self.connection.getresponse()
            text = response.read()
        except REQUEST_ERRORS as error:
            self.connection.close()
            raise Failed(f"{path}: {error}") from error
        if response.status != http.HTTPStatus.OK:
            raise Failed(f"{path}: {response.status} {text[:300]!r}")
        return json.loads(text)

    def put(self, key: str, lease: str = "0") -> int:
        """Returns the revision of the write."""
        return int(self.call("kv/put", {"key": encoded(key), "value": encoded("1"), "lease": lease})["header"]["revision"])

    def has(self, key: str) -> bool:
        """Whether a key exists. A follower that is far behind fails the read."""
        with contextlib.suppress(Failed):
            return bool(self.call("kv/range", {"key": encoded(key)}).get("kvs"))
        return False


def new_cluster(options: argparse.Namespace, name: str, folder: pathlib.Path) -> Cluster:
    """Two clusters share the machine's memory."""
    return Cluster(name, folder, options.caucus, [f"node.memory_bytes={machine.MEMORY_BYTES // (2 * NODES)}", *options.set])


def new_source(options: argparse.Namespace, kind: str, folder: pathlib.Path) -> System:
    if kind == "etcd":
        return Etcd("etcd", folder, options.etcd or binaries.etcd(), quota_bytes=Etcd.LARGE_QUOTA_BYTES,
                    members=options.etcd_members)
    return new_cluster(options, "primary", folder)


def follow(cluster: Cluster, kind: str, endpoints: Sequence[str]) -> None:
    cluster.command("follow", kind, "--from", ",".join(f"http://{endpoint}" for endpoint in endpoints), "--wait")


def record_events(endpoint: str, first_revision: int, arrivals: dict[int, float]) -> None:
    """Records the arrival time of each revision of the probe, until the node stops."""
    body = json.dumps({"create_request": {"key": encoded(PROBE_KEY), "start_revision": first_revision}}).encode()
    with contextlib.suppress(*REQUEST_ERRORS), urllib.request.urlopen(f"http://{endpoint}/v3/watch", body) as stream:
        for line in stream:
            for event in json.loads(line).get("result", {}).get("events", []):
                arrivals[int(event["kv"]["mod_revision"])] = time.monotonic()


@dataclasses.dataclass
class LoadRun:
    """One run of `bench kubernetes` against etcd."""

    failures: int = 0
    write_p99_ms: float | None = None
    etcd_cpu_s: float | None = None
    follower_cpu_s: float | None = None
    # The time between the end of the preload on etcd and on the follower.
    catch_up_s: float | None = None
    # A probe whose event never arrived has an infinite lag.
    lags_ms: list[float] = dataclasses.field(default_factory=list)


def run_load(options: argparse.Namespace, etcd: System, follower: Cluster | None) -> LoadRun:
    arguments = ["kubernetes", "--nodes", options.nodes, "--duration", f"{options.seconds}s", "--warmup", f"{WARMUP_S}s"]
    measured, responses, arrivals = LoadRun(), dict[int, float](), dict[int, float]()
    source = Gateway(etcd.endpoints[0])
    etcd_cpu_s, follower_cpu_s = machine.total_cpu_seconds(etcd), machine.total_cpu_seconds(follower) if follower else 0
    with (concurrent.futures.ThreadPoolExecutor(1) as pool,
          load.started(options.caucus, etcd.endpoints, *arguments, "--force") as process):
        # The load's latency objectives are not the follower's, so only its failures count.
        loaded = pool.submit(load.result, process, COMMAND_TIMEOUT_S, check=False)

        def await_preload(gateway: Gateway) -> float:
            await_condition("preload", lambda: gateway.has(PRELOADED_KEY) or loaded.done(), COMMAND_TIMEOUT_S, 0.1)
            return time.monotonic()

        preloaded_at = await_preload(source)
        if follower:
            measured.catch_up_s = await_preload(Gateway(follower.endpoints[0])) - preloaded_at
            watch = (follower.endpoints[-1], follower.revision(), arrivals)
            threading.Thread(target=record_events, args=watch, daemon=True).start()
        while not loaded.done():
            try:
                revision = source.put(PROBE_KEY)
                responses[revision] = time.monotonic()
            except Failed as error:
                machine.note(f"a probe failed: {error}")
                measured.failures += 1
            time.sleep(PROBE_PAUSE_S)
    if follower:
        with contextlib.suppress(Failed):
            await_condition("event of the last probe", lambda: responses.keys() <= set(arrivals), REQUEST_TIMEOUT_S)
        measured.lags_ms = sorted(1000 * max(0, arrivals.get(revision, math.inf) - at) for revision, at in responses.items())
        measured.follower_cpu_s = machine.total_cpu_seconds(follower) - follower_cpu_s
    measured.etcd_cpu_s = machine.total_cpu_seconds(etcd) - etcd_cpu_s
    name = "with the follower" if follower else "in the control run"
    try:
        objectives = loaded.result()["objectives"]
    except Failed as error:
        machine.note(f"the load failed {name}: {error}")
        measured.failures += 1
        return measured
    for objective in objectives:
        measured.failures += objective["failures"]
        if objective["failures"]:
            machine.note(f"{objective['name']}: {objective['failures']} failures {name}: {objective['first_error']}")
        if objective["name"] == "writes" and objective["latency_us"]:
            measured.write_p99_ms = objective["latency_us"]["p99"] / 1000
    return measured


def measure_lag(options: argparse.Namespace, folder: pathlib.Path) -> list[Figure]:
    with new_source(options, "etcd", folder) as etcd:
        control = run_load(options, etcd, None)
    shutil.rmtree(etcd.directory)
    machine.note(f"control run: {control}")
    with new_source(options, "etcd", folder) as etcd, new_cluster(options, "follower", folder) as cluster:
        follow(cluster, "etcd", etcd.endpoints)
        followed = run_load(options, etcd, cluster)
    lags, what = followed.lags_ms, f"lag under {options.nodes:,} Kubernetes nodes"
    return [Figure(f"{what}, median", "ms", statistics.median(lags) if lags else None),
            Figure(f"{what}, p99", "ms", lags[len(lags) * 99 // 100] if lags else None, "≤ 1000"),
            Figure("probes beside the load", "", len(lags), f"≥ {SAMPLES_MIN}"),
            Figure("probes without an event", "", lags.count(math.inf), "≤ 0"),
            Figure("catch-up after the preload", "s", followed.catch_up_s),
            Figure("CPU time of the follower", "s", followed.follower_cpu_s),
            Figure("CPU time of etcd with a follower, and without", "s", followed.etcd_cpu_s, "", True, control.etcd_cpu_s),
            Figure("write p99 with a follower, and without", "ms", followed.write_p99_ms, "", True, control.write_p99_ms),
            Figure("failed requests to etcd with a follower", "", followed.failures, "≤ 0"),
            Figure("failed requests to etcd without a follower", "", control.failures, "≤ 0")]


def write_continuously(endpoints: Sequence[str], times: list[float], stopping: threading.Event) -> None:
    """Records the time of each acknowledged write. With one endpoint, no write may fail."""
    gateways = itertools.cycle([Gateway(endpoint) for endpoint in endpoints])
    gateway = next(gateways)
    while not stopping.wait(0.001):
        try:
            gateway.put(f"/pause/{len(times) % 64}/key")
            times.append(time.monotonic())
        except Failed:
            if len(endpoints) == 1:
                raise
            gateway = next(gateways)


def pause_ms(options: argparse.Namespace, kind: str, folder: pathlib.Path) -> float:
    times, stopping = list[float](), threading.Event()
    with (new_source(options, kind, folder) as source, new_cluster(options, "follower", folder) as cluster,
          concurrent.futures.ThreadPoolExecutor(1) as pool):
        gateway = Gateway(source.endpoints[0])
        for number in range(LEASES):
            gateway.put(f"/leased/{number}/key", gateway.call("lease/grant", {"TTL": 600})["ID"])
        follow(cluster, kind, source.endpoints)
        endpoints = [cluster.endpoints[0]] if kind == "etcd" else [source.endpoints[0], cluster.endpoints[0]]
        writer = pool.submit(write_continuously, endpoints, times, stopping)

        def await_writes() -> int:
            wanted = len(times) + MARGIN_WRITES
            await_condition("writes", lambda: len(times) >= wanted or writer.done(), REQUEST_TIMEOUT_S)
            return len(times)

        try:
            first = await_writes() - 1
            cluster.command("follow", "promote", "--yes")
            await_writes()
        finally:
            stopping.set()
        writer.result()
    shutil.rmtree(folder)
    return 1000 * max(later - earlier for earlier, later in itertools.pairwise(times[first:]))


def measure_pause(options: argparse.Namespace, folder: pathlib.Path) -> list[Figure]:
    figures = []
    for kind in options.sources:
        pauses = [pause_ms(options, kind, folder / "round") for _ in range(options.rounds)]
        machine.note(f"pauses after following {kind}: {', '.join(f'{ms:.0f} ms' for ms in pauses)}")
        figures.append(Figure(f"pause of writes at a promotion, from {kind}", "ms", max(pauses), "≤ 2000"))
    return figures


def measure_copy(options: argparse.Namespace, folder: pathlib.Path) -> list[Figure]:
    def load_new_cluster(command: Callable[[Cluster], object]) -> float:
        with new_cluster(options, "target", folder) as cluster:
            store = pods.Store(options.caucus, cluster, options.pods)
            seconds = float(store.timed(lambda: command(cluster))["seconds"])
            store.list_s()
        shutil.rmtree(cluster.directory)
        return seconds

    def fill_and_copy(kind: str) -> float | None:
        with new_source(options, kind, folder) as source:
            pods.Store(options.caucus, source, options.pods).fill()
            if isinstance(source, Cluster):
                source.command("backup", "create", "--full", backup)
            machine.settle(source)
            seconds = load_new_cluster(lambda it: follow(it, kind, source.endpoints)) if kind in options.sources else None
        shutil.rmtree(source.directory)
        return seconds

    backup = folder / "backup"
    backup.mkdir()
    copies = {kind: fill_and_copy(kind) for kind in dict.fromkeys(["caucus", *options.sources])}
    restore = load_new_cluster(lambda cluster: cluster.command("restore", backup))
    return [Figure(f"first copy of {options.pods:,} pods from {kind}, and a restore", "s", copies[kind], "≤ 2", True, restore)
            for kind in options.sources]


def puts_per_cpu_s(options: argparse.Namespace, primary: Cluster, standby: Cluster | None, *arguments: object) -> float:
    before = machine.total_cpu_seconds(primary)
    measured = load.run(options.caucus, primary.endpoints, "put", "--idempotency-keys", "--warmup", "0s", *arguments,
                        timeout_s=COMMAND_TIMEOUT_S)
    if measured["errors"]:
        raise Failed(f"{measured['errors']} puts failed: {measured['first_error']}")
    last = Gateway(primary.endpoints[0]).put(PROBE_KEY)
    await_condition("catch-up of the standby", lambda: standby is None or standby.revision() >= last, COMMAND_TIMEOUT_S, 0.05)
    return float(measured["operations"]) / (machine.total_cpu_seconds(primary) - before)


def measure_throughput(options: argparse.Namespace, folder: pathlib.Path) -> list[Figure]:
    with (DelayedLinks(ROUND_TRIP_MS) as links, new_cluster(options, "alone", folder) as alone,
          new_cluster(options, "primary", folder) as primary, new_cluster(options, "standby", folder) as standby):
        follow(standby, "caucus", [links.proxy(endpoint) for endpoint in primary.endpoints])
        pairs = [(alone, None), (primary, standby)]
        for pair in pairs:
            puts_per_cpu_s(options, *pair, "--duration", "1s")
        rounds = [[puts_per_cpu_s(options, *pair, "--duration", f"{TURN_S}s", "--skip-preload") for pair in pairs]
                  for _ in range(options.rounds)]
    machine.note(f"ratios of the rounds: {', '.join(f'{second / first:.2f}' for first, second in rounds)}")
    without, with_standby = map(statistics.median, zip(*rounds, strict=True))
    return [Figure("puts per CPU second with a standby, and without", "", with_standby, "≥ 0.85", True, without)]


PARTS = {"lag": measure_lag, "pause": measure_pause, "copy": measure_copy, "throughput": measure_throughput}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--parts", PARTS)
    cli.add_selection(parser, "--sources", SOURCES)
    cli.add_settings(parser, "all Caucus nodes")
    parser.add_argument("--etcd", type=cli.executable, metavar="PATH", help="the etcd binary [the newest, built from Go]")
    parser.add_argument("--etcd-members", type=cli.positive, default=NODES, metavar="N", help=f"the members of etcd [{NODES}]")
    parser.add_argument("--nodes", type=cli.positive, default=1000, help="the Kubernetes nodes of the part lag [1000]")
    parser.add_argument("--seconds", type=cli.positive, default=20, help="the duration of the part lag [20]")
    parser.add_argument("--pods", type=cli.positive, default=150_000, help="the pods of the part copy [150000]")
    parser.add_argument("--rounds", type=cli.positive, default=3, help="the rounds of the parts pause and throughput [3]")


def run(options: argparse.Namespace) -> int:
    figures = []
    for part in options.parts:
        with cli.scratch(options) as folder:
            machine.note(f"{part}: {report.conditions(machine.hardware(folder, {'caucus': binaries.version('caucus')}))}")
            figures += PARTS[part](options, folder)
        machine.note("\n" + report.plain(figure_table(figures)))
    print(report.plain(figure_table(figures)))
    return int(any(figure.is_unmet() for figure in figures))
