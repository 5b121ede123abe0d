"""Measures how throughput grows with the number of nodes, for puts and linearizable gets over etcd's gRPC API.

The figure is operations per CPU second of the busiest node. It estimates the throughput with one core per node.

layouts:
  3, 6, 12        Caucus nodes with all roles
  dedicated       12 data nodes, and 3 nodes that hold only the placement group
  routers         3 placement-only nodes, 6 shard-only nodes and 6 router-only nodes
  etcd-3, etcd-5  etcd members

All selected clusters run at once and receive the load in turns. The exit code is 1 if a request fails, or if 12 nodes reach
less than 3 times the puts or 2.5 times the gets of 3 nodes.
"""

import argparse
import dataclasses
import json
import pathlib

from bench.scale.clusters import measure
from bench.scale.results import LARGE, LAYOUTS, SMALL, Results, read
from bench.scale.tables import conditions, oracle_table, profile_table, require_writable, table, write
from harness import cli, report

WITHOUT_BINARY = "not required with --known"
RATIOS_MIN = {"put": 3.0, "get": 2.5}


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


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--layouts", LAYOUTS)
    parser.add_argument("--rounds", type=cli.positive, default=3, help="the turns per layout and workload [3]")
    parser.add_argument("--seconds", type=cli.positive, default=5, help="the duration of a turn [5]")
    parser.add_argument("--profile", action="store_true", help="also profile the layouts 3 and 12 with perf")
    parser.add_argument("--report", type=pathlib.Path, metavar="FILE", help="save the results as JSON")
    parser.add_argument("--known", type=pathlib.Path, metavar="FILE", help="use a saved report instead of measuring")
    parser.add_argument("--write", action="store_true", help="update the table and the chart in the documentation")


def run(options: argparse.Namespace) -> int:
    if not (options.caucus or options.known):
        raise cli.UsageError("the binary or --known is required")
    if options.profile and not {SMALL, LARGE} & set(options.layouts):
        raise cli.UsageError(f"--profile requires the layout {SMALL} or {LARGE}")
    if options.report and not options.report.parent.is_dir():
        raise cli.UsageError(f"--report: {options.report.parent} is not a directory")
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
    return 0 if check(results) else 1
