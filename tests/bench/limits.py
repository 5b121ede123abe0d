"""Compares saturated puts and gets with those of a baseline binary, with authentication, a rate limit and a quota.

No limit is reached. The binary under test also has the limits by cost. Both clusters of three nodes run their loads at the
same time, so that other work on the machine slows both alike. They are started twice, in either order. The throughput must
reach 95 % of the baseline's. The CPU time per request and the standard error of the turns' ratios are reported too.
A run takes less than two minutes.
"""

import argparse
import contextlib
import dataclasses
import pathlib
import statistics

from bench import load, tenancy
from bench.figures import Figure, figure_table
from lib.pyharness import cli, machine, report
from lib.pyharness.cluster import Cluster
from lib.pyharness.system import Failed

GENEROUS = 1_000_000_000
NAMES = ("caucus", "baseline")
WORKLOADS = ("put", "get")
TURN_S = 2
LOAD = ("--user", f"tenant:{tenancy.PASSWORD}", "--keys", 2000, "--clients", 256, "--warmup", "0s")


@dataclasses.dataclass
class Turn:
    rate: float
    cpu_us: float


def prepare(cluster: Cluster, generator: pathlib.Path, has_cost_limits: bool) -> None:
    limits = ["requests-per-s", *(tenancy.ALLOWANCE if has_cost_limits else ())]
    tenancy.add_user(cluster, "tenant", "/bench/", dict.fromkeys(limits, GENEROUS))
    cluster.command("quota", "set", "/bench/", "--keys", GENEROUS, "--bytes", 100 * GENEROUS)
    tenancy.enable_authentication(cluster)
    load.run(generator, cluster.endpoints, "get", *LOAD, "--duration", "1s", timeout_s=60)


def side_by_side(clusters: list[Cluster], generator: pathlib.Path, workload: str) -> dict[str, Turn]:
    turns, before = {}, [machine.total_cpu_seconds(cluster) for cluster in clusters]
    arguments = (workload, *LOAD, "--duration", f"{TURN_S}s", "--skip-preload")
    with contextlib.ExitStack() as stack:
        loads = [stack.enter_context(load.started(generator, cluster.endpoints, *arguments)) for cluster in clusters]
        for cluster, process, cpu_s in zip(clusters, loads, before, strict=True):
            measured = load.result(process, 60)
            if measured["errors"]:
                raise Failed(f"requests to {cluster.name} failed: {measured['errors']}")
            rate = measured["operations_per_s"]
            turns[cluster.name] = Turn(rate, 1e6 * (machine.total_cpu_seconds(cluster) - cpu_s) / (rate * TURN_S))
    return turns


def figures_of(workload: str, turns: list[dict[str, Turn]]) -> list[Figure]:
    rate, baseline_rate = (statistics.geometric_mean(turn[name].rate for turn in turns) for name in NAMES)
    cpu, baseline_cpu = (statistics.geometric_mean(turn[name].cpu_us for turn in turns) for name in NAMES)
    error = statistics.stdev(turn["caucus"].rate / turn["baseline"].rate for turn in turns) / len(turns) ** 0.5
    return [Figure(f"{workload}s", "/s", rate, "≥ 0.95", True, baseline_rate),
            Figure("standard error of that ratio", "%", 100 * error),
            Figure(f"CPU time of a {workload}", "µs", cpu, "", True, baseline_cpu)]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--baseline", type=cli.executable, required=True, metavar="CAUCUS", help="the previous binary")
    parser.add_argument("--rounds", type=cli.positive, default=6, help="the turns of each workload after each start [6]")
    parser.add_argument("--no-cost-limits", action="store_true", help="set only the limits that the baseline has")


def run(options: argparse.Namespace) -> int:
    binaries = {"caucus": options.caucus, "baseline": options.baseline}
    turns: dict[str, list[dict[str, Turn]]] = {workload: [] for workload in WORKLOADS}
    for order in (NAMES, NAMES[::-1]):
        with cli.scratch(options) as directory, contextlib.ExitStack() as stack:
            clusters = [stack.enter_context(Cluster(name, directory, binaries[name])) for name in order]
            for cluster in clusters:
                prepare(cluster, options.baseline, cluster.name == "caucus" and not options.no_cost_limits)
            for workload in WORKLOADS:
                for _ in range(options.rounds):
                    turns[workload].append(side_by_side(clusters, options.baseline, workload))
                    clusters.reverse()
    figures = [figure for workload in WORKLOADS for figure in figures_of(workload, turns[workload])]
    print(report.plain(figure_table(figures)))
    return int(any(figure.is_unmet() for figure in figures))
