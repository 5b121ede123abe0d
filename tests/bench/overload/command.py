"""Measures a cluster under overload, and under herds of clients.

goodput      an open loop at multiples of the capacity, beside etcd; the nodes' CPU quotas require root
children     ZooKeeper sessions list a znode's children after each change, beside ZooKeeper
restoration  ZooKeeper sessions lose their node and restore their watches, beside ZooKeeper
restart      all nodes restart while etcd's Go clients renew their leases
configuration
             all clients of a configuration namespace start at once, and then receive its publications
saturation   the closed-loop throughput of puts and gets, beside --baseline

A target that compares two systems applies only if --systems selects both. The clients and etcd require Go, and ZooKeeper
requires Java and Maven.

goodput: Each node has one worker thread and a CPU quota of 0.1 cores, so that the load generator is the faster side. Automatic
rebalancing is off. Each workload gets new nodes with 100 directories of 100 keys, and values of 256 bytes. A listing reads a
random directory, and a transaction compares one key and writes two keys in different directories. The capacity is the
throughput of 256 closed loops. An overload lasts 12 s, of which the first two and the last one are not measured. The quotas are
lifted between the steps, so that a backlog can drain.

The generator uses 12 gRPC connections, sends each deadline of 1 s to the server, and cancels late requests. It never retries,
and checks only the status and the size of a response. A request's latency and deadline start at its scheduled time, and a
failure counts with a latency of 1 s. The run fails if the generator's own p99 delay exceeds 100 ms. At twice the capacity, the
goodput must reach 60 % for puts, listings and transactions, and etcd's share for gets.

Meanwhile, 60 of etcd's Go clients renew leases of 10 s, and Caucus also serves 60 ZooKeeper sessions of 10 s. None may be lost
up to twice the capacity. A lease is lost if its key is missing, or if the client has received no renewal for a whole TTL. After
each overload, the rate falls to half the capacity, and a sample of 2 s starts 3 s later. That sample needs 99 % successes, and
at most twice the earlier median latency at that rate.

children: Sessions of 10 s register under one znode, and list its children after each event. Five other children per second are
replaced. A slower server combines more changes into one listing, so the part also reports the CPU time per listing.

restoration: The node of the sessions, which last 30 s, is killed, and each session restores its watches. The other nodes also
serve 300 idle sessions. A final write must notify every watcher.

Both parts may lose no session, and use at most 1.5 times ZooKeeper's CPU time until all watchers have caught up. The clients
imitate the Java client's timeouts and reconnection, and decode only headers. A session is lost if it cannot complete a request
within 30 s after the load. Both systems first get a warm-up: 10 s of replacements, or 100 restorations per surviving node.
ZooKeeper's CPU time can still include some JIT compilation.

restart: Each client has a connection, a watch, and a key with a lease of 10 s that it never stops renewing. No key may be
missing 20 s after the nodes are ready.

configuration: The clients watch the values as a prefix, as one of three layers, and with a layer of their own. Ten publications
follow, each in two namespaces. Every client must receive each publication within 1 s of its request.

saturation: Both binaries serve puts and gets in alternating turns; HTTP puts have no idempotency keys. The median throughput
must reach 0.95 of the older binary's, without an error. Single turns vary by 20 to 30 %. With values of 10 KB, a turn of 3 s
may or may not include a compaction of the Raft log, so raise --turn or --rounds.
"""

import argparse
import resource

from bench import publish
from bench.figures import figure_table
from bench.overload import configuration, goodput, herds, saturation
from lib.pyharness import cli, report

# Each part yields tables, and has a name for the column that Caucus is compared with.
PARTS = {"goodput": (goodput.figures, "etcd"), "children": (herds.children_figures, "ZooKeeper"),
         "restoration": (herds.restoration_figures, "ZooKeeper"), "restart": (herds.restart_figures, ""),
         "configuration": (configuration.figures, ""), "saturation": (saturation.figures, "baseline")}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    cli.add_selection(parser, "--parts", PARTS)
    cli.add_selection(parser, "--systems", ("caucus", "etcd", "zookeeper"))
    cli.add_selection(parser, "--workloads", ("put", "get", "list", "txn2"))
    cli.add_selection(parser, "--factors", ("1", "2", "4"))
    cli.add_selection(parser, "--protocols", saturation.TARGETS, ["grpc"])
    cli.add_selection(parser, "--value-sizes", saturation.VALUE_SIZES, ["256"])
    parser.add_argument("--baseline", type=cli.executable, metavar="OLD", help="saturation: an older binary")
    for option, default, text in (
            ("--duration", 9, "goodput: seconds measured per overload; from 8, an overload outlasts the leases' TTL"),
            ("--sessions", 1000, "children and restoration: sessions that watch"),
            ("--deployment", 20, "children: seconds measured"),
            ("--watches", 1000, "restoration: watches per session"),
            ("--clients", 3000, "restart: clients with a lease"),
            ("--config-clients", 1000, "configuration: clients that watch"),
            ("--values", 1000, "configuration: values in the namespace"),
            ("--rounds", 5, "saturation: turns per binary, workload and protocol"),
            ("--turn", 3, "saturation: seconds measured per turn")):
        parser.add_argument(option, type=cli.positive, default=default, help=f"{text} [{default}]")
    parser.add_argument("--retries", type=int, default=0, help="saturation: additional turns that replace disturbed ones [0]")
    cli.add_settings(parser, "Caucus's nodes")


def run(options: argparse.Namespace) -> int:
    if "saturation" in options.parts and "caucus" in options.systems and not options.baseline:
        raise cli.UsageError("the part saturation requires --baseline; omit it with --parts")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    print(f"The figures come from {publish.build(options.caucus)}.", end="\n\n", flush=True)
    figures = []
    for part in options.parts:
        tables, other = PARTS[part]
        with cli.scratch(options) as directory:
            for table in tables(options, directory):
                print(report.plain(figure_table(table, baseline=other)), end="\n\n", flush=True)
                figures += table
    if not figures:
        raise cli.UsageError("no selected part measures the selected systems and workloads")
    return int(any(figure.is_unmet() for figure in figures))
