#!/usr/bin/env python3
"""Measures directory splits on three nodes with six groups, at 600 to 1,000 writes per second unless noted.

parts:
  directory          the busiest group's share of the writes to one directory of 20,000 keys
  kubernetes         the same share under `caucus bench kubernetes`
  kubernetes-prefix  the same, with all keys in one directory below /k8s/prod
  moves              failed requests, pauses and watch lag while a directory is repeatedly split, merged and moved
  saturated          the time until a directory is split while 512 clients write to it as fast as they can

Each part starts a new cluster. The first three end when the share is stable within its bound, or after --limit seconds.
The exit code is 1 if a figure misses its bound.
"""

import argparse
import contextlib
import dataclasses
import http.client
import itertools
import json
import math
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

sys.dont_write_bytecode = True

import machine  # noqa: E402 - dont_write_bytecode must be set first
import programs  # noqa: E402 - dont_write_bytecode must be set first
import report  # noqa: E402 - dont_write_bytecode must be set first
from cluster import REQUEST_TIMEOUT_S, Cluster  # noqa: E402 - dont_write_bytecode must be set first
from machine import note  # noqa: E402 - dont_write_bytecode must be set first
from systems import Failed, die_with_parent, fetch  # noqa: E402 - dont_write_bytecode must be set first

PARTS = ("directory", "kubernetes", "kubernetes-prefix", "moves", "saturated")
GROUPS = 6
KEYS = 20_000
# The only directory of `caucus bench put --directories 1`.
DIRECTORY = "/bench/0/"
WRITES_PER_S = 1000
# The writes per second that one node causes in `caucus bench kubernetes`, up to 5,000 nodes.
WRITES_PER_KUBERNETES_NODE = 0.3
SATURATING_CLIENTS = 512
PRELOAD_TIMEOUT_S = 600

SHARE_MAX = 0.3
PAUSE_P99_MS_MAX = 100
WATCH_LAG_MS_MAX = 300

SAMPLE_S = 5
# Nodes report their load every ten seconds, so this many samples cover two reports.
STABLE_SAMPLES = 4
# The probes cause about half of the load. A measured pause can be longer than the real one by this interval.
PROBE_INTERVAL_S = 0.01
CONTROL_S = 3
# A router may learn of a move after the move has ended, so the requests of this period also count toward the move.
AFTER_MOVE_S = 0.2
FREEZE_SECONDS = "caucus_shard_move_still_seconds"
REQUEST_ERRORS = (OSError, http.client.HTTPException)


@dataclasses.dataclass
class Figure:
    """A row of the result. A figure without a bound is informational."""

    name: str
    measured: str
    bound: str = ""
    holds: bool = True

    def row(self) -> list[str]:
        return [self.name, self.measured, self.bound, "" if self.holds else "MISSED"]


@contextlib.contextmanager
def bench(cluster: Cluster, *arguments: object) -> Iterator["subprocess.Popen[str]"]:
    """Runs `caucus bench` during a block."""
    command = [str(cluster.binary), "bench", *map(str, arguments), "--endpoints", ",".join(cluster.endpoints), "-o", "json"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
                          preexec_fn=die_with_parent) as load:  # noqa: PLW1509 - the function takes no lock
        try:
            yield load
        finally:
            load.kill()


def puts(rate: int, seconds: int) -> list[object]:
    """The arguments of `caucus bench` that write the keys of the directory evenly."""
    return ["put", "--keys", KEYS, "--directories", 1, "--clients", 64, "--warmup", 0, "--rate", rate, "--duration", seconds]


def require_running(load: "subprocess.Popen[str]") -> None:
    if load.poll() is not None:
        raise Failed(f"the load ended early with {load.returncode}: {load.communicate()[1].strip()[-500:]}")


def bench_report(load: "subprocess.Popen[str]") -> Any:
    output, errors = load.communicate(timeout=PRELOAD_TIMEOUT_S)
    if not output:
        raise Failed(f"the load ended with {load.returncode}: {errors.strip()[-500:]}")
    return json.loads(output)


def follow_share(cluster: Cluster, load: "subprocess.Popen[str]", name: str, rate: float, limit_s: int) -> list[Figure]:
    """Samples the busiest group's share of the writes, as the nodes report it."""
    begin, since_s, stable = time.monotonic(), 0.0, 0
    while True:
        time.sleep(SAMPLE_S)
        require_running(load)
        elapsed = time.monotonic() - begin
        writes = [float(group["writes_per_s"]) for group in cluster.request("/v1/top?by=group")]
        directories = cluster.request("/v1/splits")["directories"]
        total = sum(writes)
        share = max(writes) / total if total else 1.0
        ranges = sum(len(directory["ranges"]) for directory in directories)
        is_changing = any(directory["changing"] for directory in directories)
        note(f"{name}: {elapsed:3.0f} s, {share:.0%} of {total:.0f} writes/s, {ranges} ranges{', moving' * is_changing}")
        # Other totals come from reports that cover the preload, or only some of the groups.
        holds = share <= SHARE_MAX and 0.5 * rate < total < 1.5 * rate
        stable = stable + 1 if holds and not is_changing else 0
        since_s = elapsed if stable == 1 else since_s
        if stable >= STABLE_SAMPLES or elapsed >= limit_s:
            break
    return [
        Figure(f"{name}: share of the busiest group after {elapsed:.0f} s", f"{share:.0%}", f"≤ {SHARE_MAX:.0%}", holds),
        Figure(f"{name}: within the bound since", f"{since_s:.0f} s" if stable else "-"),
        Figure(f"{name}: ranges; writes per second", f"{ranges}; {total:.0f}"),
    ]


def directory(cluster: Cluster, options: argparse.Namespace) -> list[Figure]:
    with bench(cluster, *puts(WRITES_PER_S, options.limit + 60)) as load:
        return follow_share(cluster, load, "directory", WRITES_PER_S, options.limit)


def kubernetes(cluster: Cluster, options: argparse.Namespace, name: str, prefix: str) -> list[Figure]:
    arguments = ["--nodes", options.nodes, "--key-prefix", prefix, "--duration", options.limit + 60]
    with bench(cluster, "kubernetes", *arguments) as load:
        # The workload writes this key when its preload is complete.
        marker = f"http://{cluster.endpoints[0]}/v1/kv/{prefix.replace('/', '%2F')}%2Fcompact_rev_key"
        begin = time.monotonic()
        while not fetch(marker):
            require_running(load)
            if time.monotonic() > begin + PRELOAD_TIMEOUT_S:
                raise Failed(f"the preload did not end within {PRELOAD_TIMEOUT_S} s")
            time.sleep(0.5)
        preload = Figure(f"{name}: preload, before the clock starts", f"{time.monotonic() - begin:.0f} s")
        return [*follow_share(cluster, load, name, WRITES_PER_KUBERNETES_NODE * options.nodes, options.limit), preload]


@dataclasses.dataclass
class ProbeWrite:
    """One request of a probe. A failed request has no revision."""

    begin: float
    end: float
    revision: int | None


class Probes:
    """One writer for each key, and one watch of the whole directory that is never reopened."""

    def __init__(self, cluster: Cluster, keys: list[str]) -> None:
        self.writes: list[ProbeWrite] = []
        self.pauses_ms: list[float] = []
        self.arrivals: dict[int, float] = {}
        self.watch_end: str | None = None
        self.stopping = threading.Event()
        url = f"http://{cluster.endpoints[0]}/v1/watch?prefix={DIRECTORY}&keys_only"
        request = urllib.request.Request(url, headers={"accept": "application/x-ndjson"})
        stream = urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_S)
        threading.Thread(target=self.watch, args=(stream,), daemon=True).start()
        targets = zip(itertools.cycle(cluster.endpoints), keys)
        self.writers = [threading.Thread(target=self.write, args=target, daemon=True) for target in targets]
        for writer in self.writers:
            writer.start()

    def watch(self, stream: Any) -> None:
        try:
            for line in stream:
                message = json.loads(line)
                if message["event"] == "changes":
                    self.arrivals[message["revision"]] = time.monotonic()
                elif message["event"] == "end":
                    self.watch_end = line.decode()
                    return
            self.watch_end = "the node closed it"
        except REQUEST_ERRORS as error:
            self.watch_end = str(error)

    def write(self, endpoint: str, key: str) -> None:
        connection = http.client.HTTPConnection(endpoint, timeout=REQUEST_TIMEOUT_S)
        served_by, served_at = None, 0.0
        while not self.stopping.wait(PROBE_INTERVAL_S):
            begin, revision = time.monotonic(), None
            try:
                connection.request("PUT", f"/v1/kv/{key.replace('/', '%2F')}", b"1", {"content-type": "application/json"})
                response = connection.getresponse()
                body = response.read()
                if response.status < 300:
                    revision = int(json.loads(body)["revision"])
                    group = response.getheader("Caucus-Position", "").split(",")[0]
                    if served_by not in (None, group):
                        self.pauses_ms.append(1000 * (time.monotonic() - served_at))
                    served_by, served_at = group, time.monotonic()
                else:
                    note(f"  the write of {key} failed: {response.status} {body[:300]!r}")
            except REQUEST_ERRORS as error:
                note(f"  the write of {key} failed: {error}")
                connection.close()
            self.writes.append(ProbeWrite(begin, time.monotonic(), revision))

    def stop(self) -> None:
        """Ends the writes, and waits until the watch has delivered all of them."""
        self.stopping.set()
        for writer in self.writers:
            writer.join()
        written = {write.revision for write in self.writes if write.revision is not None}
        deadline = time.monotonic() + 10
        while missing := written - set(self.arrivals):
            if self.watch_end is not None:
                raise Failed(f"the watch ended: {self.watch_end}")
            if time.monotonic() > deadline:
                raise Failed(f"the watch did not deliver {len(missing)} writes, the first at revision {min(missing)}")
            time.sleep(0.1)

    def during(self, begin: float, end: float) -> list[ProbeWrite]:
        return [write for write in self.writes if write.begin < end and write.end > begin]

    def longest_ms(self, begin: float, end: float) -> float:
        return 1000 * max((write.end - write.begin for write in self.during(begin, end)), default=0)

    def lag_ms(self, begin: float, end: float) -> float:
        """The longest time from the start of a write to its event."""
        lags = (self.arrivals[write.revision] - write.begin for write in self.during(begin, end) if write.revision is not None)
        return 1000 * max(lags, default=0)


def cycles(cluster: Cluster, points: list[str]) -> Iterator[tuple[float, float]]:
    """Splits the directory over all groups, merges it, and moves its vnode to the next group, in an endless loop.

    Each step performs exactly one move, and yields the period in which that move can affect requests.
    """
    while True:
        owner = location(cluster)["group"]
        others = [group for group in range(1, GROUPS + 1) if group != owner]
        outward = reversed(list(zip(points, others, strict=True)))
        for point, group in [*outward, *((point, owner) for point in points[:-1])]:
            yield move_range(cluster, {"action": "split", "at": [point], "to": group})
        yield move_range(cluster, {"action": "merge"})
        yield move_vnode(cluster)


def location(cluster: Cluster) -> Any:
    """The vnode and the group of the directory's first key."""
    return cluster.request(f"/v1/ring?key={DIRECTORY}0")


def move_range(cluster: Cluster, change: dict[str, object]) -> tuple[float, float]:
    begin = time.monotonic()
    epoch = cluster.request("/v1/splits", {"prefix": DIRECTORY, **change})["epoch"]

    def is_complete() -> bool:
        now = cluster.request("/v1/splits")
        return now["epoch"] >= epoch and not any(one["changing"] for one in now["directories"])

    return await_move(str(change), begin, is_complete)


def move_vnode(cluster: Cluster) -> tuple[float, float]:
    source = location(cluster)
    vnode, group = source["vnode"], source["group"] % GROUPS + 1
    begin = time.monotonic()
    cluster.request("/v1/vnodes/move", {"vnodes": [vnode], "to": group})

    def is_complete() -> bool:
        # The owner changes before the move ends.
        is_owner = location(cluster)["group"] == group
        return is_owner and all(move["to"] != group for move in cluster.request("/v1/rebalance")["moves"])

    return await_move(f"the move of vnode {vnode} to group {group}", begin, is_complete)


def await_move(name: str, begin: float, is_complete: Callable[[], bool]) -> tuple[float, float]:
    """Waits for a move, and returns the period in which it can affect requests."""
    while not is_complete():
        if time.monotonic() > begin + REQUEST_TIMEOUT_S:
            raise Failed(f"{name} is not complete after {REQUEST_TIMEOUT_S} s")
        time.sleep(0.05)
    time.sleep(AFTER_MOVE_S)
    return begin, time.monotonic()


def freeze(cluster: Cluster) -> Figure:
    """The time for which the keys of a move were frozen, as the source groups report it."""
    name = "moves: freeze, mean; p99 bucket"
    if not (count := cluster.metric(f"{FREEZE_SECONDS}_count")):
        return Figure(name, "-")
    mean, p99 = cluster.metric(f"{FREEZE_SECONDS}_sum") / count, cluster.quantile_bound(FREEZE_SECONDS, 0.99)
    return Figure(name, f"{1000 * mean:.1f} ms; ≤ {1000 * p99:g} ms")


def moves(cluster: Cluster, options: argparse.Namespace) -> list[Figure]:
    cluster.request("/v1/splits", {"action": "disable_auto"})
    with bench(cluster, *puts(WRITES_PER_S, 1)) as preload:
        bench_report(preload)
    starts = sorted(f"{DIRECTORY}{index}" for index in range(KEYS))[::math.ceil(KEYS / GROUPS)]
    changes = cycles(cluster, starts[1:])
    with bench(cluster, *puts(WRITES_PER_S // 2, options.seconds + CONTROL_S + 2), "--skip-preload") as load:
        probes = Probes(cluster, [f"{start}-probe" for start in starts])
        time.sleep(1)
        control = time.monotonic(), time.monotonic() + CONTROL_S
        time.sleep(CONTROL_S)
        periods = [next(changes)]
        while time.monotonic() < control[1] + options.seconds:
            periods.append(next(changes))
        probes.stop()
        measured = bench_report(load)
    failed = measured["errors"] + sum(write.revision is None for write in probes.writes)
    longest = sorted(probes.longest_ms(*period) for period in periods)
    pauses = sorted(probes.pauses_ms)
    if len(pauses) < len(periods):
        raise Failed(f"the probes saw {len(pauses)} changes of group in {len(periods)} moves")
    p99 = pauses[math.ceil(0.99 * len(pauses)) - 1]
    lag = probes.lag_ms(periods[0][0], periods[-1][1])
    rate = measured["requests_per_s"] + len(probes.writes) / (probes.writes[-1].end - probes.writes[0].begin)
    return [
        Figure("moves: number; writes per second", f"{len(periods)}; {rate:.0f}"),
        Figure("moves: failed requests", str(failed), "0", failed == 0),
        Figure(f"moves: pause of a moving key, median of {len(pauses)}", f"{pauses[len(pauses) // 2]:.0f} ms"),
        Figure("moves: pause of a moving key, p99", f"{p99:.0f} ms", f"≤ {PAUSE_P99_MS_MAX} ms", p99 <= PAUSE_P99_MS_MAX),
        Figure("moves: longest request of any key per move, median; maximum",
               f"{longest[len(longest) // 2]:.0f} ms; {longest[-1]:.0f} ms"),
        freeze(cluster),
        Figure("moves: maximum watch lag", f"{lag:.0f} ms", f"≤ {WATCH_LAG_MS_MAX} ms", lag <= WATCH_LAG_MS_MAX),
        Figure(f"moves: longest request; watch lag in {CONTROL_S} s without moves",
               f"{probes.longest_ms(*control):.0f} ms; {probes.lag_ms(*control):.0f} ms"),
    ]


def saturated(cluster: Cluster, options: argparse.Namespace) -> list[Figure]:
    """The copy competes with more writes than the cluster can serve, and must still finish."""
    arguments = ["--keys", KEYS, "--directories", 1, "--clients", SATURATING_CLIENTS, "--duration", options.limit + 60]
    with bench(cluster, "put", *arguments) as load:
        probes = Probes(cluster, [f"{DIRECTORY}{digit}-probe" for digit in range(1, 10)])
        begin, ranges, ranges_min = time.monotonic(), 0, math.ceil(1 / SHARE_MAX)
        while ranges < ranges_min and time.monotonic() < begin + options.limit:
            time.sleep(1)
            require_running(load)
            ranges = sum(len(directory["ranges"]) for directory in cluster.request("/v1/splits")["directories"])
        end = time.monotonic()
        probes.stop()
    failed = sum(write.revision is None for write in probes.writes)
    return [
        Figure(f"saturated: ranges after {end - begin:.0f} s", str(ranges), f"≥ {ranges_min}", ranges >= ranges_min),
        Figure("saturated: failed probes", str(failed), "0", failed == 0),
        Figure("saturated: longest request; watch lag",
               f"{probes.longest_ms(begin, end):.0f} ms; {probes.lag_ms(begin, end):.0f} ms"),
    ]


def run(part: str, options: argparse.Namespace, folder: pathlib.Path) -> list[Figure]:
    with Cluster(part, folder, options.caucus, ["balance.auto=true", f"cluster.groups={GROUPS}"]) as cluster:
        if part == "directory":
            return directory(cluster, options)
        if part == "moves":
            return moves(cluster, options)
        if part == "saturated":
            return saturated(cluster, options)
        return kubernetes(cluster, options, part, "/bench" if part == "kubernetes" else "/k8s/prod")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("caucus", type=pathlib.Path, help="the binary")
    parser.add_argument("--parts", default=",".join(PARTS), help="a comma-separated list [all]")
    parser.add_argument("--limit", type=int, default=180, help="the seconds after which a share is final [180]")
    parser.add_argument("--seconds", type=int, default=300, help="the duration of the part moves [300]")
    parser.add_argument("--nodes", type=int, default=2000, help="the size of the Kubernetes cluster, up to 5000 [2000]")
    parser.add_argument("--data-dir", type=pathlib.Path, default=programs.ROOT / "target/bench", help="a directory on a disk")
    options = parser.parse_args()
    parts = list(dict.fromkeys(options.parts.split(",")))
    if not set(parts) <= set(PARTS):
        parser.error(f"--parts accepts {', '.join(PARTS)}")
    if min(options.limit, options.seconds, options.nodes) < 1 or options.nodes > 5000:
        parser.error("--limit, --seconds and --nodes must be at least 1, and --nodes at most 5000")
    options.caucus = options.caucus.resolve()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    figures: list[Figure] = []
    for part in parts:
        try:
            options.data_dir.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(prefix="split-", dir=options.data_dir.resolve()) as folder:
                hardware = machine.hardware(pathlib.Path(folder), {"caucus": programs.version("caucus")})
                note(f"{part}: {report.conditions(hardware)}")
                figures += run(part, options, pathlib.Path(folder))
        except (Failed, subprocess.SubprocessError, *REQUEST_ERRORS) as error:
            print(f"split: {part}: {error}", file=sys.stderr)
            figures.append(Figure(part, "failed", holds=False))
    print(report.plain([["figure", "measured", "bound", ""], *(figure.row() for figure in figures)]))
    return 0 if all(figure.holds for figure in figures) else 1


if __name__ == "__main__":
    sys.exit(main())
