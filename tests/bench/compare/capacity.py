"""Searches for the largest Kubernetes cluster whose load a system sustains within all objectives."""

import dataclasses
import math
import pathlib
import subprocess
from collections.abc import Sequence

from bench import load
from bench.figures import Figure, Results
from harness.machine import Measurement
from harness.system import Failed, System

# The limit of `caucus bench kubernetes --nodes`.
NODES_MAX = 200_000
# The time that a trial may take beyond its load: a constant, and the preload's share for each node.
MARGIN_S = 300
PRELOAD_S_PER_NODE = 0.2


@dataclasses.dataclass
class Search:
    """Doubles or halves the size until one trial has passed and one has failed, then bisects geometrically."""

    first: int
    limit: int
    # The search ends when the smallest failing size is within this factor of the largest passing one.
    precision: float
    passed: int = 0
    failed: int | None = None
    trials: list[Measurement] = dataclasses.field(default_factory=list)

    def next_size(self) -> int | None:
        """Returns the node count of the next trial, or None when the search is complete."""
        if self.failed is None:
            return min(2 * self.passed or self.first, self.limit) if self.passed < self.limit else None
        if not self.passed:
            # A system that fails at a sixteenth of the first size fails for a reason other than size.
            return self.failed // 2 or None if self.failed > self.first // 16 else None
        if self.failed <= max(self.passed * self.precision, self.passed + 1):
            return None
        return max(self.passed + 1, round(math.sqrt(self.passed * self.failed)))

    def record(self, measured: Measurement) -> None:
        self.trials.append(measured)
        if measured["passed"]:
            self.passed = measured["nodes"]
        else:
            self.failed = measured["nodes"]

    def result(self) -> Measurement:
        """`nodes_max` is absent until a failed trial bounds it: the search's limit is not the system's."""
        bounded = self.failed is not None and self.next_size() is None
        return {"nodes_passed": self.passed, "nodes_failed": self.failed, "trials": self.trials,
                **({"nodes_max": self.passed} if bounded else {})}


def trial(binary: pathlib.Path, system: System, nodes: int, duration_s: float, warmup_s: float,
          more: Sequence[str] = ()) -> Measurement:
    """Runs the workload once. A run without a report, such as one whose preload fails, is a failed trial."""
    arguments = ["kubernetes", "--nodes", nodes, "--pids", ",".join(map(str, system.pids())),
                 "--duration", f"{duration_s * 1000:.0f}ms", "--warmup", f"{warmup_s * 1000:.0f}ms", *more]
    limit_s = duration_s + warmup_s + MARGIN_S + nodes * PRELOAD_S_PER_NODE
    try:
        return load.run(binary, system.endpoints, *arguments, timeout_s=limit_s, check=False)
    except subprocess.TimeoutExpired:
        return {"nodes": nodes, "passed": False, "objectives": [], "error": f"no report after {limit_s:.0f} s"}
    except Failed as error:
        return {"nodes": nodes, "passed": False, "objectives": [], "error": str(error)}


def outcome(measured: Measurement) -> str:
    """Returns one line that says either that the trial passed or why it failed."""
    reasons = [measured["error"]] if "error" in measured else []
    for objective in measured["objectives"]:
        if objective["failures"]:
            reasons.append(f"{objective['name']}: {objective['failures']} failures ({objective['first_error']})")
        elif not objective["samples"]:
            reasons.append(f"{objective['name']}: not measured")
        elif objective["verdict"] != "held":
            reasons.append(f"{objective['name']}: p99 {objective['latency_us']['p99'] / 1000:,.0f} ms")
    return "; ".join(reasons) or "passed"


def details(measured: Measurement) -> str:
    """The p99 of each objective, and the CPU that shows whether the load generator was the limit."""
    if "error" in measured:
        return ""
    latencies = [f"{one['name']} {one['latency_us']['p99'] / 1000:,.0f}" for one in measured["objectives"] if one["latency_us"]]
    generator, servers = (measured[name] / measured["duration_s"] for name in ("load_cpu_s", "server_cpu_s"))
    return (f"\n  p99 in ms: {', '.join(latencies)}, send delay {measured['send_delay_us']['p99'] / 1000:,.0f}; "
            f"cores: servers {servers:.2f}, load generator {generator:.2f}")


def figures(results: Results) -> list[Figure]:
    """Returns the table rows, or none if the search has not run."""
    ours, theirs = (results.get(f"{system}/kubernetes", {}) for system in ("caucus-grpc", "etcd-grpc"))
    return [Figure("largest cluster that passed", "nodes", ours.get("nodes_passed"), "≥ 1.5", True, theirs.get("nodes_max")),
            Figure("smallest cluster that failed", "nodes", ours.get("nodes_failed"), baseline=theirs.get("nodes_failed")),
            ] if ours or theirs else []


def is_complete(measured: Measurement) -> bool:
    """Whether every objective has samples and no failure, whatever its latency."""
    objectives = measured["objectives"]
    return bool(objectives) and all(objective["samples"] and not objective["failures"] for objective in objectives)
