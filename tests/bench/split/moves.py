"""The part `moves`: the effect of splits, merges and vnode moves on clients."""

import argparse
import math
import time
from collections.abc import Callable, Iterator
from typing import Any

from bench import load
from bench.split.probes import Probes
from bench.split.workload import DIRECTORY, GROUPS, KEYS, PRELOAD_TIMEOUT_S, WRITES_PER_S, Finding, bench, puts
from lib.pyharness.cluster import REQUEST_TIMEOUT_S, Cluster, quantile_bound
from lib.pyharness.system import Failed

PAUSE_P99_MS_MAX = 100
WATCH_LAG_MS_MAX = 300
CONTROL_S = 3
# A router may learn of a move after the move has ended, so the requests of this period also count toward the move.
AFTER_MOVE_S = 0.2
FREEZE_SECONDS = "caucus_shard_move_still_seconds"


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


def freeze(cluster: Cluster) -> Finding:
    """The time for which the keys of a move were frozen, as the source groups report it."""
    name = "moves: freeze, mean; p99 bucket"
    if not (count := cluster.metric(f"{FREEZE_SECONDS}_count")):
        return Finding(name, "-")
    mean, p99 = cluster.metric(f"{FREEZE_SECONDS}_sum") / count, quantile_bound(cluster.buckets(FREEZE_SECONDS), 0.99)
    return Finding(name, f"{1000 * mean:.1f} ms; ≤ {1000 * p99:g} ms")


def moves(cluster: Cluster, options: argparse.Namespace) -> list[Finding]:
    cluster.request("/v1/splits", {"action": "disable_auto"})
    with bench(cluster, *puts(WRITES_PER_S, 1)) as preload:
        load.result(preload, PRELOAD_TIMEOUT_S, check=False)
    starts = sorted(f"{DIRECTORY}{index}" for index in range(KEYS))[::math.ceil(KEYS / GROUPS)]
    changes = cycles(cluster, starts[1:])
    with bench(cluster, *puts(WRITES_PER_S // 2, options.seconds + CONTROL_S + 2), "--skip-preload") as process:
        probes = Probes(cluster, [f"{start}-probe" for start in starts])
        time.sleep(1)
        control = time.monotonic(), time.monotonic() + CONTROL_S
        time.sleep(CONTROL_S)
        periods = [next(changes)]
        while time.monotonic() < control[1] + options.seconds:
            periods.append(next(changes))
        probes.stop()
        measured = load.result(process, PRELOAD_TIMEOUT_S, check=False)
    failed = measured["errors"] + sum(write.revision is None for write in probes.writes)
    longest = sorted(probes.longest_ms(*period) for period in periods)
    pauses = sorted(probes.pauses_ms)
    if len(pauses) < len(periods):
        raise Failed(f"the probes saw {len(pauses)} changes of group in {len(periods)} moves")
    p99 = pauses[math.ceil(0.99 * len(pauses)) - 1]
    lag = probes.lag_ms(periods[0][0], periods[-1][1])
    rate = measured["requests_per_s"] + len(probes.writes) / (probes.writes[-1].end - probes.writes[0].begin)
    return [
        Finding("moves: number; writes per second", f"{len(periods)}; {rate:.0f}"),
        Finding("moves: failed requests", str(failed), "0", failed == 0),
        Finding(f"moves: pause of a moving key, median of {len(pauses)}", f"{pauses[len(pauses) // 2]:.0f} ms"),
        Finding("moves: pause of a moving key, p99", f"{p99:.0f} ms", f"≤ {PAUSE_P99_MS_MAX} ms", p99 <= PAUSE_P99_MS_MAX),
        Finding("moves: longest request of any key per move, median; maximum",
               f"{longest[len(longest) // 2]:.0f} ms; {longest[-1]:.0f} ms"),
        freeze(cluster),
        Finding("moves: maximum watch lag", f"{lag:.0f} ms", f"≤ {WATCH_LAG_MS_MAX} ms", lag <= WATCH_LAG_MS_MAX),
        Finding(f"moves: longest request; watch lag in {CONTROL_S} s without moves",
               f"{probes.longest_ms(*control):.0f} ms; {probes.lag_ms(*control):.0f} ms"),
    ]
