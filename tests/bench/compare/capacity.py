"""Searches for the largest Kubernetes cluster whose load a system sustains within all objectives.

A size holds if all of its repetitions pass, so one failed trial rules it out. Every trial has the full length, unless it fails:
in a shorter one, the API server's start would cover a larger share of the requests, and the preload would cost the same.
"""

import dataclasses
import math
import pathlib
import subprocess
from collections.abc import Sequence

from bench import load
from bench.figures import Results, ratio
from lib.pyharness.machine import Measurement
from lib.pyharness.system import Failed, System

# The limit of `caucus bench kubernetes --nodes`.
NODES_MAX = 200_000
# The time that a trial may take beyond its load: a constant, and the preload's share for each node.
MARGIN_S = 300
PRELOAD_S_PER_NODE = 0.2
# Published results need at least this many trials of this length.
REPETITIONS = 3
DURATION_S = 60
# The most steps between successive trials, because a size far above the limit takes long to preload.
STRIDE_MAX = 4
# The systems with the size of their first trial, which suits two cores.
FIRST_NODES = {"caucus": 2300, "one-group": 2300, "baseline": 1750, "etcd": 500}
CPU_FIELDS = {"server_cpu_s": "servers", "load_cpu_s": "generator", "others_cpu_s": "others"}


def ladder(step: float, limit: int) -> list[int]:
    """Returns the sizes that all systems share: 1,000 times the powers of `step`, to three digits."""
    powers = range(math.floor(math.log(1 / 1000, step)), math.ceil(math.log(limit / 1000, step)) + 1)
    return sorted({min(limit, max(1, round(float(f"{1000 * step ** power:.3g}")))) for power in powers})


@dataclasses.dataclass
class Search:
    """Finds adjacent sizes of which one passes and one fails, and repeats the smaller. The trials are the only state."""

    sizes: list[int]
    first: int
    repetitions: int
    trials: list[Measurement]

    def tried(self, passed: bool) -> list[int]:
        return [one["nodes"] for one in self.trials if one["passed"] == passed]

    def failed(self) -> int | None:
        return min(self.tried(False), default=None)

    def candidates(self) -> list[int]:
        """The size of each passed trial that is below all failures."""
        return [nodes for nodes in self.tried(True) if nodes < (self.failed() or math.inf)]

    def next_size(self) -> int | None:
        """Returns the node count of the next trial, or None when the search is complete."""
        if not self.trials:
            return min(self.sizes, key=lambda nodes: abs(math.log(nodes / self.first)))
        failed, best = self.failed(), max(self.candidates(), default=0)
        between = [nodes for nodes in self.sizes if best < nodes < (failed or math.inf)]
        if not between:
            return best if 0 < self.candidates().count(best) < self.repetitions else None
        if best and failed:
            return between[len(between) // 2]
        # After two sizes with the same outcome, the first size was a poor guess, and the stride doubles.
        stride = min(len(between), STRIDE_MAX, 1 << max(0, len(set(self.tried(failed is None))) - 2))
        if failed is None:
            return between[stride - 1]
        # A system that fails at a sixteenth of the first size fails for a reason other than size.
        return between[-stride] if failed > self.first // 16 else None

    def result(self) -> Measurement:
        """`nodes_max` is absent until a failed trial bounds it: the search's limit is not the system's."""
        passed = self.candidates()
        held = max((nodes for nodes in passed if passed.count(nodes) >= self.repetitions), default=None)
        bounded = self.failed() is not None and self.next_size() is None
        return {"nodes_held": held, "nodes_failed": self.failed(), "trials": self.trials,
                **({"nodes_max": held} if bounded else {})}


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
    # The load generator of an older binary does not measure the other processes.
    cores = [f"{name} {measured[key] / measured['duration_s']:.2f}" for key, name in CPU_FIELDS.items() if key in measured]
    return (f"\n  p99 in ms: {', '.join(latencies)}, send delay {measured['send_delay_us']['p99'] / 1000:,.0f}; "
            f"cores: {', '.join(cores)}; measured for {measured['duration_s']:.0f} s")


def table(results: Results) -> list[list[str]]:
    """Returns one row per system, with the size that held and the size that failed."""
    lines = [["system", "most Kubernetes nodes that passed", "ratio of Caucus to this system", "highest p99 of writes",
              "fewest Kubernetes nodes that failed", "reason"]]
    ours = results.get("kubernetes/caucus", {}).get("nodes_held")
    for label in FIRST_NODES:
        if not (found := results.get(f"kubernetes/{label}")):
            continue
        held, failed = found["nodes_held"], found["nodes_failed"]
        times = None if label == "caucus" else ratio(ours, found.get("nodes_max"))
        p99s = [objective["latency_us"]["p99"] / 1000 for one in found["trials"] if one["nodes"] == held
                for objective in one["objectives"] if objective["name"] == "writes"]
        attempts = [one for one in found["trials"] if one["nodes"] == failed]
        lines.append([found["name"], f"{held:,}" if held else "-", f"{times:.2f} ×" if times else "-",
                      f"{max(p99s):.0f} ms" if p99s else "-", f"{failed:,}" if failed else "-",
                      f"trial {len(attempts)}: {missed(attempts[-1])}" if attempts else "-"])
    return lines


def missed(measured: Measurement) -> str:
    """The names of the missed objectives. A trial that ends early can leave others unmeasured."""
    names = [f"`{objective['name']}`" for objective in measured["objectives"] if objective["verdict"] == "missed"]
    return ", ".join(names) or "no complete report"


def is_complete(measured: Measurement) -> bool:
    """Whether every objective has samples and no failure, whatever its latency."""
    objectives = measured["objectives"]
    return bool(objectives) and all(objective["samples"] and not objective["failures"] for objective in objectives)
