"""Measures directory splits on three nodes with six groups, at 600 to 1,000 writes per second unless noted.

parts:
  directory          the busiest group's share of the writes to one directory of 20,000 keys
  kubernetes         the same share under `caucus bench kubernetes`
  kubernetes-prefix  the same, with all keys in one directory below /k8s/prod
  moves              failed requests, pauses and watch lag while a directory is repeatedly split, merged and moved
  saturated          the time until a directory is split while 512 clients write to it as fast as they can

Each part starts a new cluster. The exit code is 1 if a figure misses its bound or a part fails.

A share comes from the nodes' load reports (`caucus top`), and its bound is 30 %. Its part ends when four successive samples,
taken five seconds apart, are within the bound, or after --limit seconds. The clock of the Kubernetes parts starts after the
preload. The part saturated needs four ranges within that limit, and no failed probe.

In the part moves, a cycle splits the directory over all groups, merges it, and moves its whole vnode to the next group, one
move at a time. Each of the six ranges has a probe that waits 10 ms between its writes. A pause is the time from a probe's last
response from the old group to its first response from the new one, so it includes those 10 ms. Watch lag is the time from the
start of a probe's write to its event; the node filters out all other events. No request may fail, the p99 of over 100 pauses
may be 100 ms, and the watch lag 300 ms. Informational rows show the freeze itself, from `caucus_shard_move_still_seconds`, and
the longest request of any probe during a move, which also reflects the copy and the flushes that it causes.
"""

import argparse
import pathlib
import subprocess
import sys

from bench.split import moves, shares
from bench.split.workload import GROUPS, Finding
from lib.pyharness import cli, machine, programs, report
from lib.pyharness.cluster import Cluster
from lib.pyharness.machine import note
from lib.pyharness.system import REQUEST_ERRORS, Failed

PARTS = ("directory", "kubernetes", "kubernetes-prefix", "moves", "saturated")


def measure(part: str, options: argparse.Namespace, folder: pathlib.Path) -> list[Finding]:
    with Cluster(part, folder, options.caucus, ["balance.auto=true", f"cluster.groups={GROUPS}"]) as cluster:
        if part == "directory":
            return shares.directory(cluster, options)
        if part == "moves":
            return moves.moves(cluster, options)
        if part == "saturated":
            return shares.saturated(cluster, options)
        return shares.kubernetes(cluster, options, part, "/bench" if part == "kubernetes" else "/k8s/prod")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--parts", PARTS)
    parser.add_argument("--limit", type=cli.positive, default=180, help="the seconds after which a share is final [180]")
    parser.add_argument("--seconds", type=cli.positive, default=300, help="the duration of the part moves [300]")
    parser.add_argument("--nodes", type=cli.positive, default=2000, help="the Kubernetes cluster's size, up to 5000 [2000]")


def run(options: argparse.Namespace) -> int:
    if options.nodes > 5000:
        raise cli.UsageError("--nodes must be at most 5000")
    figures: list[Finding] = []
    for part in options.parts:
        try:
            with cli.scratch(options) as folder:
                note(f"{part}: {report.conditions(machine.hardware(folder, {'caucus': programs.commit()}))}")
                figures += measure(part, options, folder)
        except (Failed, subprocess.SubprocessError, *REQUEST_ERRORS) as error:
            print(f"split: {part}: {error}", file=sys.stderr)
            figures.append(Finding(part, "failed", holds=False))
    print(report.plain([["figure", "measured", "bound", ""], *(figure.row() for figure in figures)]))
    return 0 if all(figure.holds for figure in figures) else 1
