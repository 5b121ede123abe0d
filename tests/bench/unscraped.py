"""Shows whether the memory of a node grows with its request count when its metrics are never scraped.

One node serves reads in several intervals, and its RSS is printed after each. `/metrics` is scraped once, at the very end.
The first interval warms the caches and can be ignored.
"""

import argparse

from bench import load
from lib.pyharness import cli, machine
from lib.pyharness.cluster import ALL_ROLES, Cluster, dev_settings
from lib.pyharness.machine import MEBIBYTE

INTERVALS = 6
MARGIN_S = 120


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("seconds", type=cli.positive, nargs="?", default=300, metavar="SECONDS", help="the duration [300]")


def run(options: argparse.Namespace) -> int:
    seconds, total = max(options.seconds // INTERVALS, 1), 0
    reads = ["get", "--clients", 64, "--keys", 100, "--warmup", "0s", "--duration", f"{seconds}s"]
    with (cli.scratch(options) as directory,
          Cluster("caucus", directory, options.caucus, dev_settings(1), [ALL_ROLES]) as cluster):
        def show(label: str) -> None:
            print(f"{label:21}  {machine.rss_bytes(cluster.nodes[1].pid) / MEBIBYTE:7.1f} MiB", flush=True)

        show(f"{total:>12,} requests")
        for interval in range(INTERVALS):
            more = ["--skip-preload"] if interval else []
            measured = load.run(options.caucus, cluster.endpoints, *reads, *more, timeout_s=seconds + MARGIN_S)
            total += round(measured["operations_per_s"] * seconds)
            show(f"{total:>12,} requests")
        cluster.scrape()
        show("after a scrape")
    return 0
