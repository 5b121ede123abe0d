"""Measures many watches: their resumption, their delay during maintenance, their throughput and their memory.

resume       watches resume behind --changes unrelated changes on one node, with at most etcd's CPU time
maintenance  during a rolling restart and a vnode move, 99 of 100 events arrive within 3 s, and none is lost or repeated
grpc         the rows of watchers in `compare` reach 0.95 of the throughput of --baseline, with no more memory per watcher
http         an HTTP watcher and its connection take no more memory than in --baseline

In the part resume, one node with one group stores the unrelated values, of 32 bytes, in transactions of 100, and then one
change per watched key. All watches resume from before those writes. The server's CPU time counts until all events have arrived
and the server is idle.

In the part maintenance, three nodes without automatic rebalancing take --rate puts per second to the watched keys, which share
a vnode. Each node restarts after SIGTERM, and then the vnode moves. The load continues for --pause seconds after each step.

Both parts use etcd's gRPC API, with 1,000 watches per stream. A disconnected watch resumes on another node from its last event,
without progress notifications. An event's delay starts at the scheduled time of its put, or at the first reconnection between
the put and the delivery. The keys' versions reveal lost and repeated events.

The parts grpc and http report the median of alternating turns, each on new nodes. Single turns of grpc vary by 15 % or more.
In the part http, each watcher holds an idle HTTP/1.1 connection.
"""

import argparse

from bench import publish
from bench.figures import figure_table
from bench.watches import baseline, maintenance, resume
from lib.pyharness import cli, report

PARTS = {"resume": resume.figures, "maintenance": maintenance.figures, "grpc": baseline.grpc_figures,
         "http": baseline.http_figures}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--parts", PARTS)
    parser.add_argument("--baseline", type=cli.executable, metavar="OLD", help="an older binary for the parts grpc and http")
    for option, default, text in (
            ("--watches", 10_000, "watches in each part"),
            ("--changes", 1_000_000, "unrelated changes in the part resume"),
            ("--rate", 500, "puts per second in the part maintenance"),
            ("--pause", 8, "seconds of load before the maintenance, and after each restart and the move"),
            ("--timeout", 120, "seconds to wait for outstanding events, or for the move"),
            ("--rounds", 3, "turns per row and binary"),
            ("--duration", 4, "seconds measured in each turn of the part grpc")):
        parser.add_argument(option, type=cli.positive, default=default, help=f"{text} [{default}]")
    parser.add_argument("--retries", type=int, default=0, help="additional turns per row that replace disturbed ones [0]")
    cli.add_settings(parser, "Caucus's nodes")


def run(options: argparse.Namespace) -> int:
    if not options.baseline and {"grpc", "http"} & set(options.parts):
        raise cli.UsageError("the parts grpc and http require --baseline; omit them with --parts resume,maintenance")
    print(f"The figures come from {publish.build(options.caucus)}.", end="\n\n", flush=True)
    is_unmet = False
    for part in options.parts:
        with cli.scratch(options) as directory:
            figures = PARTS[part](options, directory)
        print(report.plain(figure_table(figures)), end="\n\n", flush=True)
        is_unmet |= any(figure.is_unmet() for figure in figures)
    return int(is_unmet)
