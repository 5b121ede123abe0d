"""The part `everyday` of `compare`: puts that share their log entry with no other."""

import contextlib
import functools
import statistics
import time

from bench import load, turns
from bench.compare import targets
from bench.compare.comparison import BENCH_MARGIN_S, Comparison
from lib.pyharness import machine
from lib.pyharness.machine import Measurement, note
from lib.pyharness.system import Failed, System

CLIENTS = 64
# The servers are sampled this long after the load generator has started, so the samples exclude its connection setup.
LEAD_S = 0.5
# The CPU per put assumes the requested rate. A turn that achieves less than this share of it is an error.
RATE_SHARE_MIN = 0.9
SETTLE_LIMIT_S = 10


def paced_turn(comparison: Comparison, system: System, value_bytes: int) -> Measurement:
    """Samples the CPU clocks and the thread switches of all nodes during a constant load."""
    options, rate = comparison.options, targets.EVERYDAY_PUTS_PER_S
    arguments = ["put", "--target", "etcd-grpc", "--rate", rate, "--clients", CLIENTS, "--keys", options.keys,
                 "--connections", options.grpc_connections, "--value-size", value_bytes, "--skip-preload",
                 "--warmup", f"{LEAD_S * 1000:.0f}ms", "--duration", f"{options.duration * 1000:.0f}ms"]
    with load.started(comparison.binary, system.endpoints, *arguments) as process:
        time.sleep(LEAD_S)
        switches, cpu_s, begin = machine.thread_switches(system), machine.total_cpu_seconds(system), time.monotonic()
        time.sleep(options.duration)
        cpu_s, puts = machine.total_cpu_seconds(system) - cpu_s, rate * (time.monotonic() - begin)
        switches = machine.thread_switches(system) - switches
        measured = load.result(process, BENCH_MARGIN_S)
    if measured["first_error"] or measured["requests_per_s"] < RATE_SHARE_MIN * rate:
        raise Failed(f"{system.name} served {measured['requests_per_s']:.0f} of {rate} puts per second; "
                     f"first error: {measured['first_error']}")
    return {"cpu_us": 1e6 * cpu_s / puts, "switches": switches.total() / puts, "p50_ms": measured["latency_us"]["p50"] / 1000}


def paced(comparison: Comparison, systems: list[System], value_bytes: int) -> None:
    """The CPU and the switches are means, because a median would hide the turn that contains a flush."""
    rows = {f"everyday/{system.name}/{value_bytes}":
            functools.partial(turns.observed, system, functools.partial(paced_turn, comparison, system, value_bytes))
            for system in systems}
    for label, own in turns.alternate(rows, 2 * comparison.options.rounds - 1, comparison.options.retries).items():
        measured = {name: statistics.mean(turn[name] for turn in own) for name in ("cpu_us", "switches")}
        measured["p50_ms"] = statistics.median(turn["p50_ms"] for turn in own)
        note(f"{label}: {measured['cpu_us']:,.0f} µs of CPU and {measured['switches']:.0f} thread switches per put, "
             f"median {measured['p50_ms']:.2f} ms")
        comparison.record(label, {**measured, "other_cores": turns.disturbance(*own), "turns": own})


def everyday(comparison: Comparison) -> None:
    """The systems run with default settings, and receive the load in alternating turns."""
    systems = comparison.grpc_systems("everyday", *comparison.options.set)
    sizes = [size for size in targets.EVERYDAY_VALUES
             if not comparison.is_done(*(f"everyday/{system.name}/{size}" for system in systems))]
    if not sizes:
        return
    with contextlib.ExitStack() as running:
        for system in systems:
            running.enter_context(comparison.started(system))
            load.run(comparison.binary, system.endpoints, "put", "--target", "etcd-grpc", "--keys", comparison.options.keys,
                     "--warmup", 0, "--duration", "500ms", timeout_s=BENCH_MARGIN_S)
            machine.settle(system, SETTLE_LIMIT_S)
        for value_bytes in sizes:
            paced(comparison, systems, value_bytes)
