"""The part `goodput`: an open loop at multiples of the capacity, against nodes under CPU quotas."""

import argparse
import collections
import pathlib
import time
import urllib.parse
from collections.abc import Iterator

from bench import binaries, turns
from bench.competitors import Etcd
from bench.figures import Figure
from bench.overload import fleet
from bench.scale.quotas import Quotas
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import Failed, System

CLOSED_LOOP = {"clients": 256, "seconds": 10}
BYSTANDERS = {"clients": 60, "seconds": fleet.TTL_S}
DEADLINE_S = 1
WARMUP_S = 2
RECOVERY_S = 3
SAMPLE_S = 2
NORMAL_FACTOR = 0.5
JUDGED_FACTOR = 2
SEND_DELAY_MS_MAX = 100


def successes_per_s(phase: Measurement) -> float:
    return float(phase["outcomes"].get("ok", 0) / phase["seconds"])


def outcomes(phase: Measurement) -> str:
    commonest = collections.Counter[str](phase["outcomes"]).most_common(4)
    return "; ".join(f"{count:,} {urllib.parse.unquote(outcome):.100}" for outcome, count in commonest)


def offer(load: fleet.Fleet, workload: str, *phases: tuple[float, float]) -> list[Measurement]:
    """Runs an open loop. Each phase has a rate and a duration."""
    return list(load.run("open-loop", workload=workload, seconds=DEADLINE_S,
                         phases=[{"rate": rate, "seconds": seconds} for rate, seconds in phases]))


def step(load: fleet.Fleet, workload: str, capacity: float, factor: int, seconds: float) -> Measurement:
    rate, normal = factor * capacity, NORMAL_FACTOR * capacity
    recovery = [(normal, RECOVERY_S), (normal, SAMPLE_S)] if factor > 1 else []
    begin, cpu_s = time.monotonic(), load.cpu_seconds()
    # The load outlasts the measured window by one deadline, so that no measured request benefits from its end.
    _, window, *later = offer(load, workload, (rate, WARMUP_S), (rate, seconds if recovery else seconds / 2),
                              (rate, DEADLINE_S), *recovery)
    cores = (load.cpu_seconds() - cpu_s) / (time.monotonic() - begin)
    measured = {"goodput": 100 * successes_per_s(window) / capacity, "send_delay": window["send_delay_p99_ms"]}
    note(f"  {factor} ×: goodput {measured['goodput']:.0f} %, generator {cores:.2f} cores: {outcomes(window)}")
    if recovery:
        after = later[-1]
        measured |= {"median": after["median_ms"], "p99": after["p99_ms"],
                     "successes": 100 * after["outcomes"].get("ok", 0) / sum(after["outcomes"].values())}
    return measured


def measure(options: argparse.Namespace, system: System, workload: str) -> Measurement:
    with Quotas() as quotas, system, fleet.started() as load, fleet.started() as bystanders:
        load.run("preload", endpoints=system.endpoints, **CLOSED_LOOP)
        bystanders.run("grant-leases", endpoints=system.endpoints, **BYSTANDERS)
        if isinstance(system, Cluster):
            bystanders.run("open-sessions", endpoints=system.listeners["zookeeper"], **BYSTANDERS)
        with quotas.limiting(system.pids()):
            _, closed = load.run("closed-loop", workload=workload, **CLOSED_LOOP,
                                 phases=[{"seconds": WARMUP_S}, {"seconds": options.duration / 2}])
            if not (capacity := successes_per_s(closed)):
                raise Failed(f"{system.name} has completed no request in a closed loop: {outcomes(closed)}")
            note(f"{system.name}: capacity {capacity:,.0f}/s: {outcomes(closed)}")
            _, normal = offer(load, workload, (NORMAL_FACTOR * capacity, WARMUP_S), (NORMAL_FACTOR * capacity, SAMPLE_S))
        measured = {"capacity": capacity, "median": normal["median_ms"], "p99": normal["p99_ms"],
                    "errors": sum(closed["outcomes"].values()) - closed["outcomes"]["ok"]}
        for factor in sorted(map(int, options.factors)):
            turns.drain(system)
            with quotas.limiting(system.pids()):
                result = step(load, workload, capacity, factor, options.duration)
            result["leases"] = bystanders.run("check-leases")["lost"]
            if isinstance(system, Cluster):
                result["sessions"] = bystanders.run("check-sessions")["lost"]
            measured |= {f"{name} {factor}": value for name, value in result.items()}
        return measured


def judge(workload: str, factors: list[int], ours: Measurement, etcd: Measurement) -> Iterator[Figure]:
    def figure(what: str, name: str, unit: str = "", bound: str = "") -> Figure:
        return Figure(f"{workload}{what}", unit, ours.get(name), bound if ours else "", baseline=etcd.get(name))

    yield figure(": capacity", "capacity", "/s")
    yield figure(": errors in the closed loop", "errors", bound="≤ 0")
    yield figure(": normal median", "median", "ms")
    yield figure(": normal p99", "p99", "ms")
    for factor in factors:
        at, goodput = f" at {factor} ×:", f"goodput {factor}"
        least = etcd.get(goodput) if workload == "get" else 60
        yield figure(f"{at} goodput", goodput, "%", f"≥ {least:.4g}" if factor == JUDGED_FACTOR and least is not None else "")
        if factor > 1:
            for name in ("leases", "sessions"):
                yield figure(f"{at} {name} lost so far", f"{name} {factor}", bound="≤ 0" if factor == JUDGED_FACTOR else "")
            later = f"{RECOVERY_S} s later"
            yield figure(f"{at} successes {later}", f"successes {factor}", "%", "≥ 99")
            yield figure(f"{at} median {later}", f"median {factor}", "ms", f"≤ {2 * ours.get('median', 0):.1f}")
            yield figure(f"{at} p99 {later}", f"p99 {factor}", "ms")
    delay = max(system.get(f"send_delay {factor}", 0) for system in (ours, etcd) for factor in factors)
    yield Figure(f"{workload}: generator's p99 send delay, any system", "ms", delay, f"≤ {SEND_DELAY_MS_MAX}")


def figures(options: argparse.Namespace, directory: pathlib.Path) -> Iterator[list[Figure]]:
    for workload in options.workloads:
        ours, etcd = {}, {}
        if "caucus" in options.systems:
            settings = ["node.threads=1", *options.set]
            cluster = Cluster(f"caucus-{workload}", directory, options.caucus, settings, protocols=["zookeeper"])
            ours = measure(options, cluster, workload)
        if "etcd" in options.systems:
            etcd = measure(options, Etcd(f"etcd-{workload}", directory, binaries.etcd(), threads=1), workload)
        if ours or etcd:
            yield list(judge(workload, sorted(map(int, options.factors)), ours, etcd))
