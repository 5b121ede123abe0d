"""Compares Caucus with etcd and ZooKeeper, on one machine, in one run.

The benchmark builds or fetches missing binaries, starts each system as three nodes with synced logs, and applies the same load
to each in turn with `caucus bench`. It prints the measurements and the targets that were reached. The parts everyday, large,
kubernetes and baseline run only on request. The benchmark requires Go, Java, Maven and perf.

Caucus runs with default settings, and as one-group with a single data group. Without --untuned, the run adds Debian's etcd and
three variants, which no published figure uses: etcd-tuned has fewer snapshots and GOGC=400, zookeeper-tuned a heap of 1 GiB and
fewer snapshots, and caucus-tuned one data group and huge pages.

A turn is disturbed if other work exceeds 0.2 cores, including idle systems and steal time, but no kernel threads. A disturbed
turn is repeated (--retries) unless it had errors, and the tables name the rows that remain disturbed. Each step is saved in
--json, and --resume continues a run with the same binary and options.

The part large fills the stores with pods, and --phases selects the phases after the fill. The figures have these methods:

creates, updates  64 clients send conditional transactions. Updates run for 10 s, and count once three watches have them.
pages             A first page or a count is the median of nine requests. One client reads all pages at one revision.
writes and lists  An open loop updates 500 pods per second, in five turns with and without the lists.
freed disk space  The space is measured 60 s after the compaction of 500 MB of overwrites.

The part kubernetes tries sizes that differ by a factor of 1.15, until one passes and the next fails. It then repeats the
smaller one, and moves down if a repetition fails. All trials count, so a system needs at least four. A trial takes about
75 s, plus 10 s per 1,000 nodes for the preload. A failing trial ends early, so start at a size that probably fails. Automatic
splits start about half a minute into the load, and are part of the result. The part continues the trials in --known, except
those of a system whose binary, settings or trial duration have changed. With --baseline, it includes that binary.

The part profiles runs separately, and attributes each sample of perf to the function that contains it. Inlined code therefore
counts towards its caller.
"""

import argparse
import pathlib
import sys

from bench import publish
from bench.compare import capacity, everyday, large, parts, protocols, tables, targets
from bench.compare.comparison import Comparison
from bench.figures import Figure, figure_table
from lib.pyharness import cli, report

WITHOUT_BINARY = "the default is a build of the shipped binary, which compiles Caucus twice"
PARTS = {
    "protocols": protocols.protocols, "10kb": parts.values_10kb, "scenarios": parts.scenarios, "memory": parts.memory,
    "groups": parts.groups, "profiles": parts.cpu_profiles, "everyday": everyday.everyday, "large": parts.large_store,
    "kubernetes": parts.kubernetes, "baseline": parts.baseline}
DEFAULT_PARTS = ["protocols", "10kb", "scenarios", "memory", "groups", "profiles"]
SYSTEMS = ["etcd", "zookeeper", "caucus", "one-group", "baseline"]
# Throughput varies by about 7 % between runs.
BASELINE_BOUND = "≥ 0.93"
# The time under load that ZooKeeper's JIT compiler needs on two cores.
JIT_WARMUP_S = 120


def first_sizes(text: str) -> dict[str, int]:
    """The argparse type of --kubernetes-nodes."""
    sizes = dict(capacity.FIRST_NODES)
    for item in text.split(","):
        name, _, nodes = item.rpartition("=")
        if name and name not in sizes:
            raise argparse.ArgumentTypeError(f"unknown system {name!r}; choose from {', '.join(sizes)}")
        sizes |= dict.fromkeys([name] if name else sizes, cli.positive(nodes))
    return sizes


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--only", action="append", choices=SYSTEMS, help="measure only this system (may be repeated)")
    cli.add_selection(parser, "--parts", PARTS, DEFAULT_PARTS)
    parser.add_argument("--workloads", help="comma-separated workloads of the part protocols [all]")
    parser.add_argument("--grpc-only", action="store_true", help="measure only etcd's gRPC API in the part protocols")
    parser.add_argument("--untuned", action="store_true", help="skip the tuned systems and the distribution's etcd")
    parser.add_argument("--check", action="store_true",
                        help="smoke test: run each workload briefly and do not check the targets; "
                        "skip systems that are unavailable on this machine")
    parser.add_argument("--duration", type=float, default=4, help="seconds measured [4]")
    parser.add_argument("--warmup", type=float, default=1, help="seconds of warm-up [1]")
    parser.add_argument("--jit-warmup", type=float, default=JIT_WARMUP_S,
                        help="seconds of warm-up for ZooKeeper's first workload; the others get a quarter [%(default)s]")
    parser.add_argument("--retries", type=int, help="additional turns per row that replace disturbed ones [ROUNDS - 1]")
    parser.add_argument("--idle", type=float, default=20, help="seconds to observe idle nodes [20]")
    parser.add_argument("--rounds", type=cli.positive, default=3,
                        help="rounds per system, whose median is reported, and trials of a Kubernetes size [3]")
    parser.add_argument("--clients", type=int, default=256)
    parser.add_argument("--list-clients", type=int, default=16, help="concurrent clients that list all keys")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--value-size", type=int, default=256)
    parser.add_argument("--grpc-connections", type=int, default=12, help="connections shared by the gRPC clients")
    parser.add_argument("--kubernetes-nodes", type=first_sizes, default=capacity.FIRST_NODES, metavar="[SYSTEM=]NODES,...",
                        help="cluster size of the first trial; too high a guess costs less than too low a one "
                        f"[{','.join(f'{name}={nodes}' for name, nodes in capacity.FIRST_NODES.items())}]")
    parser.add_argument("--kubernetes-precision", type=float, default=1.15, help="factor between two sizes [1.15]")
    parser.add_argument("--kubernetes-nodes-max", type=int, default=capacity.NODES_MAX, help="largest size to try")
    parser.add_argument("--kubernetes-duration", type=float, default=capacity.DURATION_S,
                        help="seconds measured in each trial [%(default)s]")
    parser.add_argument("--pods", type=int, default=large.PODS, help="number of pods in the part large [%(default)s]")
    cli.add_selection(parser, "--phases", large.PHASES)
    cli.add_settings(parser, "Caucus's nodes in the parts everyday, large and kubernetes")
    parser.add_argument("--baseline", type=cli.executable, metavar="OLD",
                        help="an older binary for the parts baseline and kubernetes")
    parser.add_argument("--baseline-name", default="an older Caucus", metavar="NAME", help="its name in the tables")
    parser.add_argument("--json", type=pathlib.Path, help="file for the results [DATA_DIR/compare.json]")
    parser.add_argument("--known", type=pathlib.Path, help="results of an earlier run, for the parts not measured now")
    parser.add_argument("--resume", action="store_true",
                        help="skip the steps that --json already has; disturbed steps are repeated, except with --retries 0")
    parser.add_argument("--new-build", action="store_true", help="with --write, first label the tables of the previous build")
    parser.add_argument("--write", action="store_true", help="update the tables of these parts in the documentation")


def resolve(options: argparse.Namespace) -> None:
    """Validates the options, and sets those that depend on others."""
    sizes = [*options.kubernetes_nodes.values(), options.kubernetes_nodes_max]
    if not all(1 <= nodes <= capacity.NODES_MAX for nodes in sizes):
        raise cli.UsageError(f"--kubernetes-nodes and --kubernetes-nodes-max must be between 1 and {capacity.NODES_MAX}")
    if min(options.kubernetes_duration, options.pods) < 1 or options.kubernetes_precision < 1.01:
        raise cli.UsageError("--kubernetes-duration and --pods must be at least 1, and --kubernetes-precision at least 1.01")
    is_brief = options.kubernetes_duration < capacity.DURATION_S or options.rounds < capacity.REPETITIONS
    if options.write and "kubernetes" in options.parts and (is_brief or options.set):
        raise cli.UsageError(f"--write requires default settings in the part kubernetes, and at least {capacity.REPETITIONS} "
                             f"trials of {capacity.DURATION_S} s")
    if "restore" in options.phases and "backup" not in options.phases:
        raise cli.UsageError("the phase restore requires the phase backup")
    if "baseline" in [*options.parts, *(options.only or [])] and not options.baseline:
        raise cli.UsageError("the part baseline and --only baseline require --baseline")
    if options.baseline and not {"baseline", "kubernetes"} & set(options.parts):
        raise cli.UsageError("--baseline applies only to the parts baseline and kubernetes")
    if options.write and (options.only or options.check or options.workloads or options.grpc_only):
        raise cli.UsageError("--write requires all systems, all protocols and all workloads")
    if options.new_build and not options.write:
        raise cli.UsageError("--new-build requires --write")
    if min(options.retries or 0, options.jit_warmup) < 0:
        raise cli.UsageError("--retries and --jit-warmup must not be negative")
    if options.write and "protocols" in options.parts and (options.jit_warmup < JIT_WARMUP_S or not options.warmup):
        raise cli.UsageError(f"--write requires a warm ZooKeeper: a --warmup, and a --jit-warmup of at least {JIT_WARMUP_S}")
    options.only = options.only or (["etcd", "zookeeper", "caucus"] if options.check else SYSTEMS)
    if options.check:
        options.parts, options.rounds, options.duration, options.warmup = ["protocols"], 1, 0.5, 0
        options.clients, options.list_clients, options.keys, options.untuned = 8, 2, 500, True
    options.retries = options.rounds - 1 if options.retries is None else options.retries
    options.json = options.json or options.data_dir / "compare.json"


def run(options: argparse.Namespace) -> int:
    resolve(options)
    with cli.scratch(options) as directory:
        comparison = Comparison(options, directory)
        try:
            for part in options.parts:
                PARTS[part](comparison)
        finally:
            # A failed run saves its partial results too.
            comparison.save()
    return finish(options, comparison)


def finish(options: argparse.Namespace, comparison: Comparison) -> int:
    """Prints, writes and checks the results of the parts that have run. Each optional part has its own table."""
    results, code = comparison.results, 0
    if options.new_build:
        publish.label_other_builds(comparison.description["build"])
    if set(options.parts) & set(DEFAULT_PARTS):
        code = finish_default_parts(options, comparison)

    def rate(name: str) -> float | None:
        return results.get(name, {}).get("operations_per_s")

    compared = [*parts.BASELINE_WORKLOADS, *(f"{name}-zookeeper" for name in parts.BASELINE_ZOOKEEPER_WORKLOADS)]
    older = [Figure(f"{workload}, {options.value_size} B", "/s", rate(f"current/{workload}"), BASELINE_BOUND, True,
                    rate(f"baseline/{workload}")) for workload in compared]
    for part, figures, baseline, method in (
            ("everyday", targets.everyday_figures(results), "etcd", f"Each turn measured {options.duration:g} s."),
            ("large", tables.large_figures(results), "baseline", f"The stores held {options.pods:,} pods."),
            ("kubernetes", targets.kubernetes_figures(results), "baseline",
             f"A size had to pass {options.rounds} trials of {options.kubernetes_duration:g} s."),
            ("baseline", older, "older binary", "")):
        if part not in options.parts:
            continue
        table = figure_table(figures, baseline=baseline)
        published = [row[:4] for row in table]
        if own_table := {"kubernetes": capacity.table, "everyday": tables.everyday_table}.get(part):
            published = own_table(results)
            print(report.plain(published), end="\n\n")
        if figures:
            print(report.plain(table), end="\n\n")
        if options.write and method:
            own = {label: measured for label, measured in results.items() if label.startswith(f"{part}/")}
            publish.write(comparison.description, part, f"{method} {publish.settings(options.set)}".strip(),
                          report.markdown(published), tables.disturbed(own))
        if any(figure.is_unmet() and (options.write or figure.judged() is not None) for figure in figures):
            code = 1
    if warning := tables.disturbed(results):
        print(warning)
    for label, measured in results.items():
        if "error" in measured:
            print(f"compare: {label}: {measured['error']}", file=sys.stderr)
            code = 2
    return code


def finish_default_parts(options: argparse.Namespace, comparison: Comparison) -> int:
    run, results = comparison.description, comparison.results
    print(report.plain(tables.measured_table(results)), end="\n\n")
    if options.check:
        return 0
    if profiled := tables.profile_table(results):
        print(report.plain(profiled), end="\n\n")
    rows = targets.rows(results)
    print(report.plain(tables.target_table(rows)), end="\n\n")
    print(f"synced 4 KiB write: p50 {run['sync_ms_p50']:.2f} ms, p99 {run['sync_ms_p99']:.2f} ms; "
          f"results in {options.json}")
    if options.write:
        own = {label: measured for label, measured in results.items() if "latency_us" in measured}
        publish.write(run, "compare", tables.results_section(run, results), tables.disturbed(own))
    missed = [row for row in rows if row.reached() is False]
    unknown = [row for row in rows if row.reached() is None]
    return 1 if missed or (options.write and unknown) else 0
