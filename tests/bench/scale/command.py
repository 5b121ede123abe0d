"""Measures how the throughput of puts and linearizable gets grows with the number of nodes.

methods:
  cpu             operations per CPU second of the busiest node, which estimates the throughput with one core per node
  quota           operations per second with a tenth of a core per node; requires root

clients:
  grpc            etcd's gRPC API
  http, hints     the HTTP API, without and with node hints

layouts:
  3, 6, 12        Caucus nodes with all roles
  control         4 independent clusters of 3 nodes, loaded together
  dedicated       12 data nodes, and 3 nodes that hold only the placement group
  routers         3 placement-only nodes, 6 shard-only nodes and 6 router-only nodes
  etcd-3, etcd-5  etcd members

The method cpu is pessimistic, because no node is saturated and batches stay small. The method quota is optimistic, because
throttling enlarges batches. On separate machines, the control would carry exactly four times the load of one cluster, so its
shortfall is the error of the method. The growth relative to the control is four times the ratio of 12 to control, whose CPU
time is the mean of its clusters' busiest nodes. Only the gets of etcd's API involve the oracle.

Each node has one worker thread (GOMAXPROCS=1 for etcd). A cluster has one group per shard node, and 64 clients per serving
node. All selected clusters run at once and receive the load in turns, because a machine's speed drifts. Each figure is a median
over the rounds, and ratios are computed within a round. Idle clusters still exchange heartbeats, so the run reports their CPU
usage; fewer layouts reduce it. CPU time comes from each process's CPU clock during the measured window. It excludes the
warm-up, in which the load generator connects and learns its hints, and the flushes and compactions that follow the turn.

A default run takes about five minutes. The exit code is 1 if a request fails, or if the growth from 3 to 12 nodes, per CPU
second and relative to the control, is below 3 for gets with hints, 3 for gRPC puts or 2.5 for gRPC gets.
"""

import argparse
import itertools
import pathlib

from bench import publish
from bench.scale.clusters import measure
from bench.scale.results import CLIENTS, CONTROL, LARGE, LAYOUTS, METHODS, SMALL, WORKLOADS, Results, Series, read
from bench.scale.tables import conditions, details, profile_table, published, require_writable, write
from lib.pyharness import cli, report

WITHOUT_BINARY = "not required with --known"
GROWTH_MIN = {Series("cpu", "get", "hints"): 3.0, Series("cpu", "put", "grpc"): 3.0, Series("cpu", "get", "grpc"): 2.5}


def check(results: Results) -> bool:
    """Prints the verdicts, and returns whether the run passes."""
    holds = True
    for series, bound in GROWTH_MIN.items():
        growth = results.growth(series)
        verdict = "not measured" if growth is None else f"{growth:.2f} ×, bound ≥ {bound:g} ×{'  MISSED' * (growth < bound)}"
        print(f"{series.title()}, 3 → 12 nodes per CPU second and relative to the control: {verdict}")
        holds &= growth is None or growth >= bound
    if errors := sum(turn.errors for turn in (*results.turns, *results.profiled)):
        print(f"{errors} requests failed")
    return holds and not errors


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--layouts", LAYOUTS, (SMALL, LARGE, CONTROL, "etcd-3"))
    cli.add_selection(parser, "--methods", METHODS)
    cli.add_selection(parser, "--workloads", WORKLOADS)
    cli.add_selection(parser, "--clients", CLIENTS)
    parser.add_argument("--rounds", type=cli.positive, default=3, help="the turns per layout and load [3]")
    parser.add_argument("--quota-rounds", type=cli.positive, default=1, help="the same for the method quota [1]")
    parser.add_argument("--seconds", type=cli.positive, default=2, help="the measured duration of a turn [2]")
    parser.add_argument("--profile", action="store_true", help="also profile the first client on 3 and 12 nodes with perf")
    parser.add_argument("--report", type=pathlib.Path, metavar="FILE", help="file for the results [DATA_DIR/scale.json]")
    parser.add_argument("--known", type=pathlib.Path, metavar="FILE", help="use a saved report instead of measuring")
    parser.add_argument("--write", action="store_true", help="update the table and the chart in the documentation")


def run(options: argparse.Namespace) -> int:
    if not (options.caucus or options.known):
        raise cli.UsageError("the binary or --known is required")
    if options.profile and not {SMALL, LARGE} & set(options.layouts):
        raise cli.UsageError(f"--profile requires the layout {SMALL} or {LARGE}")
    if "grpc" not in options.clients and all(LAYOUTS[name].is_etcd() for name in options.layouts):
        raise cli.UsageError("the etcd layouts require the client grpc")
    if options.report and not options.report.parent.is_dir():
        raise cli.UsageError(f"--report: {options.report.parent} is not a directory")
    known = read(options.known) if options.known else None
    if options.write:
        selected = itertools.starmap(Series, itertools.product(options.methods, options.workloads, options.clients))
        require_writable(known.layouts() if known else options.layouts, known.series() if known else list(selected))
        publish.require_same_build(known.run.get("build") if known else publish.build(options.caucus))
    if known and options.report:
        known.save(options.report)
    options.report = options.report or options.data_dir / "scale.json"
    results = known or measure(options)
    tables = (details(results), *published(results), profile_table(results.profiled))
    print(report.conditions(results.run))
    print(conditions(results), *(report.plain(lines) for lines in tables if lines), sep="\n\n", end="\n\n")
    if options.write:
        write(results)
    return 0 if check(results) else 1
