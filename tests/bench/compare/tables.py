"""The tables of the comparison, for the terminal and the documentation."""

from typing import Any

from bench import pods, turns
from bench.compare import large, targets
from bench.figures import Figure, Results, Row
from lib.pyharness.report import markdown

# One run is too imprecise for the throughput of these workloads over gRPC, so the page gives the median of several runs.
REPEATED_WORKLOADS = ("put", "get")
# The title of each client, the label of its results, and its workloads.
CLIENTS = [("gRPC", "caucus-grpc", REPEATED_WORKLOADS), ("HTTP", "caucus", ("put", "get", "lock")),
           ("Rust client", "caucus-rust", ("put", "get"))]
# Further loads of Caucus that are compared with ZooKeeper: the title, the label of the results, and the workload.
BESIDE_ZOOKEEPER = [("`get`, with `zookeeper.reads = sequential`", "caucus-zookeeper-sequential", "get"),
                    ("`get`, over HTTP", "caucus-beside-zookeeper", "get"),
                    ("`lock`, over HTTP", "caucus-beside-zookeeper", "lock")]


def of_one_group(results: Results) -> Results:
    """Returns the results with the layout `one-group` in the place of the default."""
    return {label.replace("one-group", "caucus"): measured for label, measured in results.items() if "caucus" not in label}


def times(ratio: float | None) -> str:
    return "-" if ratio is None else f"{ratio:.2f} ×"


def rate_cell(results: Results, label: str) -> str:
    """Formats the throughput, the p99 and any errors of a measurement."""
    if not (measured := results.get(label)):
        return "-"
    errors = f", {measured['errors']} errors" * bool(measured["errors"])
    return f"{measured['operations_per_s']:,.0f} ({measured['latency_us']['p99'] / 1000:,.0f}){errors}"


def rate_row(results: Results, workload: str, baseline: str, *systems: str) -> list[str]:
    """Returns the baseline's measurement, and then that of each system with its throughput ratio."""
    theirs = f"{baseline}/{workload}"
    cells = [f"`{workload}`", rate_cell(results, theirs)]
    for ours in (f"{system}/{workload}" for system in systems):
        cells += [rate_cell(results, ours), times(targets.throughput_ratio(results, ours, theirs))]
    return cells


def grpc_table(results: Results) -> list[list[str]]:
    workloads = [label.removeprefix("etcd-grpc/") for label, measured in results.items()
                 if label.startswith("etcd-grpc/") and "latency_us" in measured]
    return [["ops/s (p99 in ms)", "etcd", "Caucus", "ratio", "one group", "ratio"],
            *(rate_row(results, workload, "etcd-grpc", "caucus-grpc", "one-group-grpc")
              for workload in workloads if workload not in REPEATED_WORKLOADS)]


def clients_table(results: Results) -> list[list[str]]:
    lines = [["relative to etcd over gRPC", "throughput", "p99"]]
    for title, label, workloads in CLIENTS:
        for workload in workloads:
            pair = f"{label}/{workload}", f"etcd-grpc/{workload}"
            throughput = "[above](#puts-and-gets)" if title == "gRPC" else times(targets.throughput_ratio(results, *pair))
            errors = results.get(pair[0], {}).get("errors")
            lines.append([f"`{workload}`, {title}" + f", {errors} errors" * bool(errors), throughput,
                          times(targets.p99_ratio(results, *pair))])
    return lines


def zookeeper_table(results: Results) -> list[list[str]]:
    return [["ops/s (p99 in ms)", "warm ZooKeeper", "Caucus", "ratio"],
            *(rate_row(results, workload, "zookeeper", "caucus-zookeeper") for workload in ("put", "get", "lock")),
            *([title, "", "", times(targets.throughput_ratio(results, f"{label}/{workload}", f"zookeeper/{workload}"))]
              for title, label, workload in BESIDE_ZOOKEEPER)]


def disturbed(results: Results) -> str:
    """Returns a sentence that names the disturbed rows, or an empty string."""
    labels = ", ".join(f"`{label}`" for label, measured in results.items() if turns.is_disturbed(measured))
    return labels and f"Other work used more than {turns.DISTURBED_CORES} cores during {labels}."


def everyday_table(results: Results) -> list[list[str]]:
    default, single = ([figure.cells() for figure in targets.everyday_figures(own)] for own in (results, of_one_group(results)))
    return [["figure", "etcd", "Caucus", "ratio", "one group", "ratio"],
            *([what, etcd, value, ratio, other[1], other[3]]
              for (what, value, etcd, ratio, *_), other in zip(default, single, strict=True))]


def measured_table(results: Results) -> list[list[str]]:
    """Returns a table with one row per measurement."""
    lines = [["system / workload", "clients", "ops/s", "p50 ms", "p99 ms", "errors",
              "server CPU µs/op", "peak RSS MiB", "other CPU"]]
    for name, measured in results.items():
        if "latency_us" not in measured:
            continue
        latency, servers = measured["latency_us"], measured.get("servers") or {}
        lines.append([
            name, str(measured["clients"]), f"{measured['operations_per_s']:,.0f}",
            f"{latency['p50'] / 1000:.1f}", f"{latency['p99'] / 1000:.1f}", str(measured["errors"]),
            f"{servers.get('cpu_us_per_operation', 0):.0f}",
            f"{servers.get('rss_bytes_max', 0) / (1 << 20):.0f}",
            f"{turns.disturbance(measured):.2f}"])
    return lines


def target_table(rows: list[Row]) -> list[list[str]]:
    """Returns a table with one row per target."""
    lines = [["target", "measured", "bound", ""]]
    return lines + [[row.what, row.value_text(), row.bound_text(), row.verdict()] for row in rows]


def other_table(results: Results) -> list[list[str]]:
    """The figures that no other table has, without the project's targets."""
    pairs = zip(targets.other_rows(results), targets.other_rows(of_one_group(results)), strict=True)
    return [["figure", "default", "one group"],
            *([row.what, row.value_text(), single.value_text()] for row, single in pairs if row.value is not None)]


def profile_table(results: Results) -> list[list[str]]:
    """Returns a table with one row per component and one column per workload, or an empty one without profiles."""
    columns = {name: result["shares"] for name, result in results.items() if "shares" in result}
    parts = dict.fromkeys(part for shares in columns.values() for part in shares)
    lines = [[part, *(f"{100 * shares[part]:.0f}" for shares in columns.values())] for part in parts]
    return [["% of all cores", *columns], *lines] if lines else []


def results_section(run: dict[str, Any], results: Results) -> str:
    """The generated part of docs/reference/benchmarks.md."""
    versions = ", ".join(f"{name} {version}" for name, version in run["versions"].items())
    how = f"""\
| condition | value |
| --- | --- |
| versions | {versions} |
| servers | three nodes on loopback, with default settings except for etcd's quota |
| ZooKeeper's warm-up | {run["jit_warmup_s"]:g} s of its first workload, and {run["jit_warmup_s"] / 4:g} s of each other one |
| clients | {run["clients"]} closed loops over {run["keys"]:,} keys with values of {run["value_bytes"]} bytes by default |
| connections | one per client for HTTP and ZooKeeper; {run["grpc_connections"]} shared by all clients for gRPC |
| Rust client | three instances of the library, which all clients share |
| idempotency keys | one per write over HTTP or through the Rust client, except for batches; none in the other protocols |
| time | {run["duration_s"]} s measured after {run["warmup_s"]} s of warm-up; the median of {run["rounds"]} round(s) |
| measured only once | leases, memory and groups |
| reads | linearizable in etcd and Caucus; served from the connected server's local state in ZooKeeper |"""
    parts = {"Over gRPC": grpc_table, "By client": clients_table, "Beside ZooKeeper": zookeeper_table,
             "Memory, leases and batches": other_table}
    return "\n\n".join([how, *(f"### {title}\n\n{markdown(table(results))}" for title, table in parts.items())])


def large_figures(results: Results) -> list[Figure]:
    """The rows of the part `large`, for the phases that have run."""
    table = []

    def value(phase: str, name: str, system: str = "caucus") -> float | None:
        return results.get(f"large/{system}/{phase}", {}).get(name)

    def add(phase: str, figure: Figure) -> None:
        if any(f"large/{system}/{phase}" in results for system in ("caucus", "etcd")):
            table.append(figure)

    def to_etcd(what: str, phase: str, name: str, unit: str, bound: str = "") -> None:
        add(phase, Figure(f"{what}, relative to etcd", unit, value(phase, name), bound, True, value(phase, name, "etcd")))

    def alone(what: str, phase: str, name: str, unit: str, bound: str = "") -> None:
        add(phase, Figure(what, unit, value(phase, name), bound))

    def to_own(what: str, phase: str, name: str, baseline: str, unit: str, bound: str) -> None:
        add(phase, Figure(what, unit, value(phase, name), bound, True, value(phase, baseline)))

    to_etcd("first page of one pod", "page", "first_key_ms", "ms", "≤ 2")
    to_etcd(f"first page of {pods.PAGE_KEYS} pods", "page", "first_page_ms", "ms", "≤ 2")
    to_etcd("`count_only`", "page", "count_ms", "ms", "≤ 2")
    to_etcd(f"all pods in pages of {pods.PAGE_KEYS}", "list", "seconds", "s", "≤ 0.7")
    to_own(f"p99 of writes while {large.LISTERS} clients list, relative to none",
           "overload", "p99_ms", "p99_ms_alone", "ms", "≤ 3")
    alone("failed writes during those lists", "overload", "failed_writes", "", "≤ 0")
    alone("failed lists", "overload", "failed_lists", "", "≤ 0")
    alone("pods listed by those clients", "overload", "listed_keys_per_s", "/s")
    for state in ("uncompacted", "uncompacted_busy", "compacted", "compacted_busy"):
        words = state.replace("_busy", ", during writes")
        to_own(f"aged directory, relative to a new one, {words}", "age", f"{state}_ms", f"{state}_ms_new", "ms", "≤ 2")
    to_etcd("creates", "fill", "creates_per_s", "/s")
    to_etcd("disk writes per create and node", "fill", "kib_per_create", "KiB", "≤ 1")
    to_etcd("disk space of a node after the fill", "fill", "disk_mib", "MiB")
    to_etcd("pod updates with three watches", "update", "updates_per_s", "/s", "≥ 1.5")
    to_etcd("peak RSS of a node after the updates", "update", "rss_mib_max", "MiB")
    for what, phase in (("vnode move", "move"), ("replica rebuild", "rebuild"), ("restore", "restore")):
        alone(what, phase, "mb_per_s", "MB/s", "≥ 40")
    alone("backup", "backup", "mb_per_s", "MB/s")
    to_own("disk space freed by compaction, relative to growth", "reclaim", "returned_mib", "grown_mib", "MiB", "≥ 0.75")
    for what, phase in (("move", "move"), ("backup", "backup"), ("rebuild", "rebuild"), ("compaction", "reclaim")):
        alone(f"slowest write during the {what}", phase, "slowest_write_ms", "ms", "≤ 500")
        alone(f"failed writes during the {what}", phase, "failed_writes", "", "≤ 0")
    return table
