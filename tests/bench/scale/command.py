#!/usr/bin/env python3
"""Measures how throughput grows with the number of nodes, for puts and linearizable gets over etcd's gRPC API.

The figure is operations per CPU second of the busiest node. It estimates the throughput with one core per node.

layouts:
  3, 6, 12        Caucus nodes with all roles
  dedicated       12 data nodes, and 3 nodes that hold only the placement group
  routers         3 placement-only nodes, 6 shard-only nodes and 6 router-only nodes
  etcd-3, etcd-5  etcd members

All selected clusters run at once and receive the load in turns. The exit code is 1 on errors, or if 12 nodes reach less than
3 times the puts or 2.5 times the gets of 3 nodes.
"""

import argparse
import contextlib
import dataclasses
import json
import pathlib
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

sys.dont_write_bytecode = True

import chart  # noqa: E402 - dont_write_bytecode must be set first
import machine  # noqa: E402 - dont_write_bytecode must be set first
import profiles  # noqa: E402 - dont_write_bytecode must be set first
import programs  # noqa: E402 - dont_write_bytecode must be set first
import report  # noqa: E402 - dont_write_bytecode must be set first
from cluster import ALL_ROLES, Cluster  # noqa: E402 - dont_write_bytecode must be set first
from machine import note  # noqa: E402 - dont_write_bytecode must be set first
from systems import Etcd, Failed, System, die_with_parent, fetch  # noqa: E402 - dont_write_bytecode must be set first

WORKLOADS = ("put", "get")
CLIENTS_PER_NODE = 64
DIRECTORIES = 4096
KEYS = 10_000
VALUE_BYTES = 256
PRELOAD_S = 1
BENCH_MARGIN_S = 120

SMALL, LARGE = "3", "12"
RATIOS_MIN = {"put": 3.0, "get": 2.5}
CAUCUS_CURVE, ETCD_CURVE = (SMALL, "6", LARGE), ("etcd-3", "etcd-5")

ORACLE_REQUESTS = "caucus_oracle_grant_seconds_count"
# In Caucus, this gauge marks the leader of the placement group, which is the oracle.
IS_LEADER = "etcd_server_is_leader"

PAGE = programs.ROOT / "docs/reference/benchmarks.md"
IMAGE = programs.ROOT / "docs/images/scale.svg"
BEGIN, END = "<!-- scale: begin (written by --write) -->", "<!-- scale: end -->"
FIGURE = "Operations per CPU second of the busiest node"

ROLES = {"all roles": ALL_ROLES, "data": ("router", "shard"), "placement": ("placement",), "shard": ("shard",),
         "router": ("router",)}
MEMBER = "member"


@dataclasses.dataclass
class Layout:
    """A cluster. Each node is a key of `ROLES`, or an etcd `MEMBER`."""

    title: str
    nodes: list[str]

    def is_etcd(self) -> bool:
        return MEMBER in self.nodes

    def role(self, node: int, leader: int | None) -> str:
        if self.is_etcd():
            return "leader" if node == leader else "follower"
        return f"{self.nodes[node]}, oracle" if node == leader else self.nodes[node]


LAYOUTS = {
    **{str(count): Layout(f"Caucus, {count} nodes", ["all roles"] * count) for count in (3, 6, 12)},
    "dedicated": Layout("Caucus, 12 data + 3 placement", ["placement"] * 3 + ["data"] * 12),
    "routers": Layout("Caucus, 6 router + 6 shard + 3 placement", ["placement"] * 3 + ["shard"] * 6 + ["router"] * 6),
    **{f"etcd-{count}": Layout(f"etcd, {count} members", [MEMBER] * count) for count in (3, 5)},
}


@dataclasses.dataclass
class Turn:
    """One period of load on one cluster."""

    layout: str
    workload: str
    operations: int
    errors: int
    # The CPU time of each node.
    cpu_s: list[float]
    # The index of the oracle's node, or of etcd's leader, after the turn.
    leader: int | None
    oracle_requests: float
    # The cores that all other clusters used during the turn.
    idle_cores: float
    # Each component's fraction of the CPU time, in a profiled turn.
    shares: dict[str, float] = dataclasses.field(default_factory=dict)

    def capacity(self) -> float:
        return self.operations / max(self.cpu_s)

    def cpu_us(self) -> float:
        return 1e6 * sum(self.cpu_s) / self.operations

    def busiest(self) -> str:
        return LAYOUTS[self.layout].role(self.cpu_s.index(max(self.cpu_s)), self.leader)


@dataclasses.dataclass
class Results:
    """The conditions of a run, and its turns in chronological order."""

    run: dict[str, Any]
    turns: list[Turn]
    profiled: list[Turn]

    def rounds(self, layout: str, workload: str) -> list[Turn]:
        return [turn for turn in self.turns if (turn.layout, turn.workload) == (layout, workload)]

    def layouts(self) -> list[str]:
        return list(dict.fromkeys(turn.layout for turn in self.turns))

    def capacity(self, layout: str, workload: str) -> float:
        return statistics.median(turn.capacity() for turn in self.rounds(layout, workload))

    def ratio(self, layout: str, workload: str) -> float | None:
        """The ratio to three Caucus nodes. It is computed per round, so that drift in the machine's speed cancels out."""
        pairs = zip(self.rounds(layout, workload), self.rounds(SMALL, workload), strict=False)
        ratios = [turn.capacity() / baseline.capacity() for turn, baseline in pairs]
        return statistics.median(ratios) if ratios else None


class Clusters:
    """The running clusters of the selected layouts."""

    def __init__(self, binary: pathlib.Path, directory: pathlib.Path, running: contextlib.ExitStack) -> None:
        self.binary = binary
        self.directory = directory
        self.running = running
        self.systems: dict[str, System] = {}
        self.serving: dict[str, list[str]] = {}

    def start(self, name: str) -> None:
        layout = LAYOUTS[name]
        note(f"starting {layout.title}")
        if layout.is_etcd():
            etcd = Etcd(name, self.directory, programs.etcd(), quota_bytes=Etcd.LARGE_QUOTA_BYTES,
                        members=len(layout.nodes), threads=1)
            self.systems[name] = self.running.enter_context(etcd)
            self.serving[name] = etcd.endpoints
        else:
            roles = [ROLES[node] for node in layout.nodes]
            groups = sum("shard" in one for one in roles)
            # `Cluster` overrides the defaults of the last two settings. Its cache sizes would differ between layouts.
            settings = ["node.threads=1", f"cluster.initial_nodes={groups}", f"cluster.groups={groups}",
                        "balance.auto=true", "node.memory_bytes=0"]
            cluster = Cluster(f"caucus-{name}", self.directory, self.binary, settings, roles)
            self.systems[name] = self.running.enter_context(cluster)
            self.serving[name] = [endpoint for endpoint, one in zip(cluster.endpoints, roles, strict=True) if "router" in one]
            # Unlike /readyz, this probe fails until every data group responds.
            cluster.wait_until(lambda: fetch(f"http://{self.serving[name][0]}/health"), cluster.directory / "n1.log")
        self.load(name, "put", PRELOAD_S)

    def load(self, name: str, workload: str, seconds: int, *more: str) -> Any:
        endpoints = self.serving[name]
        arguments = ["--target", "etcd-grpc", "--endpoints", ",".join(endpoints), "--output", "json",
                     "--clients", CLIENTS_PER_NODE * len(endpoints), "--directories", DIRECTORIES, "--keys", KEYS,
                     "--value-size", VALUE_BYTES, "--warmup", 0, "--duration", seconds, *more]
        done = subprocess.run([str(self.binary), "bench", workload, *map(str, arguments)], stdin=subprocess.DEVNULL,
                              capture_output=True, text=True, timeout=seconds + BENCH_MARGIN_S, check=False,
                              preexec_fn=die_with_parent)
        if done.returncode:
            raise Failed(f"{LAYOUTS[name].title}: the load exited with {done.returncode}: {done.stderr.strip()[-500:]}")
        return json.loads(done.stdout)

    def cpu_seconds(self) -> dict[str, list[float]]:
        return {name: [machine.precise_cpu_seconds(process.pid) for process in system.processes]
                for name, system in self.systems.items()}

    def oracle(self, name: str) -> tuple[int | None, float]:
        """Returns the index of the oracle's node or of etcd's leader, and the number of oracle requests so far."""
        pages = [fetch(f"http://{endpoint}/metrics") for endpoint in self.systems[name].endpoints]
        if not all(pages):
            raise Failed(f"{LAYOUTS[name].title}: node {pages.index('') + 1} did not return its metrics")
        leader = next((node for node, page in enumerate(pages) if metric(page, IS_LEADER)), None)
        return leader, sum(metric(page, ORACLE_REQUESTS) for page in pages)

    def turn(self, name: str, workload: str, seconds: int) -> Turn:
        # A scrape costs CPU time, so both scrapes are outside the measured period.
        _, requests_before = self.oracle(name)
        begin, before = time.monotonic(), self.cpu_seconds()
        measured = self.load(name, workload, seconds, "--skip-preload")
        elapsed, after = time.monotonic() - begin, self.cpu_seconds()
        leader, requests = self.oracle(name)
        used = {one: [end - start for start, end in zip(before[one], after[one], strict=True)] for one in after}
        cpu_s = used.pop(name)
        # The load generator omits each client's last request, which completes after the window. The CPU time includes it.
        operations = measured["operations"] + measured["clients"]
        # Only `first_error` shows a failure of such a request.
        errors = measured["errors"] or int(measured["first_error"] is not None)
        turn = Turn(name, workload, operations, errors, cpu_s, leader, requests - requests_before,
                    sum(map(sum, used.values())) / elapsed)
        note(f"{workload}, {LAYOUTS[name].title}: {turn.capacity():,.0f} per CPU second, {turn.cpu_us():.0f} µs in total")
        if errors:
            note(f"  {errors} errors, the first: {measured['first_error']}")
        return turn

    def profile(self, name: str, workload: str, seconds: int) -> Turn:
        file = self.directory / "perf.data"
        with profiles.recording(self.systems[name], file):
            turn = self.turn(name, workload, seconds)
        return dataclasses.replace(turn, shares=profiles.shares(file))


def metric(page: str, name: str) -> float:
    found = re.search(rf"^{name} (\S+)$", page, re.MULTILINE)
    return float(found[1]) if found else 0


def measure(options: argparse.Namespace) -> Results:
    if options.profile:
        programs.need("perf", "required for --profile; the Debian package is linux-perf")
    options.data_dir.mkdir(parents=True, exist_ok=True)
    with (tempfile.TemporaryDirectory(prefix="scale-", dir=options.data_dir.resolve()) as folder,
          contextlib.ExitStack() as running):
        used = dict.fromkeys("etcd" if LAYOUTS[name].is_etcd() else "caucus" for name in options.layouts)
        hardware = machine.hardware(pathlib.Path(folder), {name: programs.version(name) for name in used})
        results = Results({**hardware, "rounds": options.rounds, "seconds": options.seconds}, [], [])
        clusters = Clusters(options.caucus.resolve(), pathlib.Path(folder), running)
        for name in options.layouts:
            clusters.start(name)
        for workload in WORKLOADS:
            for number in range(1, options.rounds + 1):
                note(f"{workload}: round {number} of {options.rounds}")
                results.turns += [clusters.turn(name, workload, options.seconds) for name in options.layouts]
        if options.profile:
            note("profiling")
            results.profiled = [clusters.profile(name, workload, options.seconds)
                                for workload in WORKLOADS for name in (SMALL, LARGE) if name in options.layouts]
        note("stopping the clusters")
    return results


def read(file: pathlib.Path) -> Results:
    try:
        saved = json.loads(file.read_text("utf-8"))
        return Results(saved["run"], [Turn(**turn) for turn in saved["turns"]], [Turn(**turn) for turn in saved["profiled"]])
    except (KeyError, TypeError, ValueError) as error:
        raise Failed(f"{file} is not a report of this benchmark: {error!r}") from error


def table(results: Results) -> list[list[str]]:
    lines = [["workload and layout", "ops per CPU s of the busiest node", "ratio to 3 Caucus nodes", "CPU µs/op, all nodes",
              "busiest to median node", "busiest node", "errors"]]
    for workload in WORKLOADS:
        for name in results.layouts():
            turns, ratio = results.rounds(name, workload), results.ratio(name, workload)
            skew = statistics.median(max(turn.cpu_s) / statistics.median(turn.cpu_s) for turn in turns)
            roles = [turn.busiest() for turn in turns]
            role = statistics.mode(roles)
            lines.append([
                f"{workload}: {LAYOUTS[name].title}", f"{round(results.capacity(name, workload), -2):,.0f}",
                f"{ratio:.2f} ×" if ratio else "-", f"{statistics.median(turn.cpu_us() for turn in turns):.0f}",
                f"{skew:.2f} ×", role if len(set(roles)) == 1 else f"{role} ({roles.count(role)} of {len(roles)} rounds)",
                str(sum(turn.errors for turn in turns))])
    return lines


def oracle_table(results: Results) -> list[list[str]]:
    """Only a node without other roles shows the cost of the oracle."""
    lines = []
    for workload in WORKLOADS:
        costs = [(1e6 * turn.cpu_s[turn.leader] / turn.oracle_requests, turn.oracle_requests / turn.operations)
                 for turn in results.rounds("dedicated", workload) if turn.leader is not None and turn.oracle_requests]
        if costs:
            cpu_us, requests = map(statistics.median, zip(*costs, strict=True))
            lines.append([workload, f"{cpu_us:.1f}", f"{requests:.3f}"])
    header = ["oracle on a dedicated node", "CPU µs per oracle request", "oracle requests per operation"]
    return [header, *lines] if lines else []


def profile_table(turns: list[Turn]) -> list[list[str]]:
    if not turns:
        return []
    return [["CPU µs/op, all nodes", *(f"{turn.workload}, {turn.layout} nodes" for turn in turns)],
            *([part, *(f"{turn.shares[part] * turn.cpu_us():.1f}" for turn in turns)] for part in turns[0].shares),
            ["total", *(f"{turn.cpu_us():.1f}" for turn in turns)]]


def conditions(results: Results) -> str:
    idle_cores = statistics.median(turn.idle_cores for turn in results.turns)
    return (f"{report.conditions(results.run)}\n"
            f"Each figure is the median of {results.run['rounds']} round(s) of {results.run['seconds']} s, with "
            f"{CLIENTS_PER_NODE} clients per serving node and {KEYS:,} keys of {VALUE_BYTES} bytes in\n"
            f"{DIRECTORIES:,} directories. During a turn, the idle clusters together used {idle_cores:.2f} cores.")


def curves(results: Results, workload: str) -> list[chart.Line]:
    caucus, etcd = ([(len(LAYOUTS[name].nodes), results.capacity(name, workload)) for name in names]
                    for names in (CAUCUS_CURVE, ETCD_CURVE))
    per_node = caucus[0][1] / caucus[0][0]
    return [chart.Line("linear ideal", chart.GREY, [(nodes, nodes * per_node) for nodes, _ in caucus], is_dashed=True),
            chart.Line("Caucus", chart.BLUE, caucus), chart.Line("etcd", chart.ORANGE, etcd)]


def require_writable(layouts: list[str]) -> None:
    if missing := [name for name in (*CAUCUS_CURVE, *ETCD_CURVE) if name not in layouts]:
        raise Failed(f"--write also requires the layouts {', '.join(missing)}")
    page = PAGE.read_text("utf-8")
    if BEGIN not in page or END not in page:
        raise Failed(f"--write requires the lines `{BEGIN}` and `{END}` in {PAGE}")


def write(results: Results) -> None:
    panels = {f"{workload}s": curves(results, workload) for workload in WORKLOADS}
    IMAGE.write_text(chart.svg(panels, "nodes", FIGURE), "utf-8")
    image = f"![{FIGURE}, by cluster size](../{IMAGE.parent.name}/{IMAGE.name})"
    tables = [report.markdown(lines) for lines in (table(results), oracle_table(results)) if lines]
    report.write_section(PAGE, "\n\n".join([BEGIN, conditions(results), image, *tables, END]), BEGIN, END)


def check(results: Results) -> bool:
    """Prints the verdicts, and returns whether the run passes."""
    holds = True
    for workload, bound in RATIOS_MIN.items():
        if (ratio := results.ratio(LARGE, workload)) is not None:
            print(f"{workload}s, 12 nodes to 3: {ratio:.2f} ×, bound ≥ {bound:g} ×{'  MISSED' * (ratio < bound)}")
            holds &= ratio >= bound
    if errors := sum(turn.errors for turn in (*results.turns, *results.profiled)):
        print(f"{errors} requests failed")
    return holds and not errors


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("caucus", type=pathlib.Path, nargs="?", help="the binary; not required with --known")
    parser.add_argument("--layouts", default=",".join(LAYOUTS), help="a comma-separated list [all]")
    parser.add_argument("--rounds", type=int, default=3, help="the turns per layout and workload [3]")
    parser.add_argument("--seconds", type=int, default=5, help="the duration of a turn [5]")
    parser.add_argument("--profile", action="store_true", help="also profile the layouts 3 and 12 with perf")
    parser.add_argument("--report", type=pathlib.Path, metavar="FILE", help="save the results as JSON")
    parser.add_argument("--known", type=pathlib.Path, metavar="FILE", help="use a saved report instead of measuring")
    parser.add_argument("--write", action="store_true", help="update the table and the chart in the documentation")
    parser.add_argument("--data-dir", type=pathlib.Path, default=programs.ROOT / "target/bench", help="a directory on a disk")
    options = parser.parse_args()
    options.layouts = list(dict.fromkeys(options.layouts.split(",")))
    if not (options.caucus or options.known):
        parser.error("the binary or --known is required")
    if not set(options.layouts) <= set(LAYOUTS):
        parser.error(f"--layouts accepts {', '.join(LAYOUTS)}")
    if min(options.rounds, options.seconds) < 1:
        parser.error("--rounds and --seconds must be at least 1")
    if options.profile and not {SMALL, LARGE} & set(options.layouts):
        parser.error(f"--profile requires the layout {SMALL} or {LARGE}")
    if options.report and not options.report.parent.is_dir():
        parser.error(f"--report: {options.report.parent} is not a directory")
    return options


def main() -> int:
    options = parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        known = read(options.known) if options.known else None
        if options.write:
            require_writable(known.layouts() if known else options.layouts)
        results = known or measure(options)
        if options.report:
            options.report.write_text(json.dumps(dataclasses.asdict(results), indent=1) + "\n", "utf-8")
        tables = (table(results), oracle_table(results), profile_table(results.profiled))
        print(conditions(results), *(report.plain(lines) for lines in tables if lines), sep="\n\n", end="\n\n")
        if options.write:
            write(results)
    except (Failed, OSError, subprocess.SubprocessError) as error:
        print(f"scale: {error}", file=sys.stderr)
        return 1
    return 0 if check(results) else 1


if __name__ == "__main__":
    sys.exit(main())
