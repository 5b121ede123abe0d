"""The performance targets of the comparison, as pure functions from results to table rows.

`results` maps `SYSTEM/WORKLOAD` to the JSON report of `caucus bench`, `caucus-64/idle` to the resource usage of idle nodes, and
`SYSTEM/memory` to the memory of a node. A row whose results are missing counts as not measured: it is neither reached nor
missed.
"""

import functools
from collections.abc import Callable
from typing import Any

from bench.figures import Figure, Results, Row, ratio
from lib.pyharness.machine import MEBIBYTE
from lib.pyharness.system import NODES

# Looks up one figure by the name of its measurement. Returns None if it is missing.
Lookup = Callable[[str], float | None]

FEW_GROUPS = 4
MANY_GROUPS = 64
GRPC_WORKLOADS = ["put", "get", "txn", "txn2", "list", "lock"]
LARGE_WORKLOADS = ["put", "get", "txn"]
LARGE_VALUE_BYTES = 10_000
EVERYDAY_PUTS_PER_S = 200
EVERYDAY_VALUES = {256: "256 B", LARGE_VALUE_BYTES: "10 KB"}

# The gRPC scenarios that go beyond single requests. Each name maps to the workload, the client count and the options.
SCENARIOS: dict[str, tuple[str, int, list[str]]] = {
    "watchers": ("watchers", 10_000, ["--keys", "10000", "--writers", "64"]),
    "watchers-of-one-key": ("watchers", 10_000, ["--keys", "1", "--writers", "1"]),
    "waiters": ("waiters", 1_000, []),
    "leases": ("leases", 100_000, []),
}
WATCHERS = {"watchers": "10,000 watchers of separate keys", "watchers-of-one-key": "10,000 watchers of one key"}


# The workload, the minimum throughput ratio, and the display name.
RATES = [
    ("put", 2.2, "puts"),
    ("get", 3, "linearizable gets"),
    ("txn", 3, "transactions on one key"),
    ("txn2", 1.2, "transactions on two directories"),
    ("list", 1.5, "listings of 10,000 keys"),
    ("lock", 3, "lock and unlock")]


def protocol_rows(rate: Lookup, p99: Lookup) -> list[Row]:
    """Compares both systems over gRPC with the same client and messages, and adds the HTTP API and the Rust client."""
    table = []
    for ours, words, workloads in (("caucus-grpc", "gRPC", ("put", "get", "txn", "txn2", "list", "lock")),
                                   ("caucus", "HTTP", ("put", "get", "lock")),
                                   ("caucus-rust", "Rust client", ("put", "get"))):
        for workload, bound, what in RATES:
            if workload not in workloads:
                continue
            value = ratio(rate(f"{ours}/{workload}"), rate(f"etcd-grpc/{workload}"))
            table.append(Row(f"{what}, {words}", value, bound, True, "{:.2f} ×"))
            value = ratio(p99(f"{ours}/{workload}"), p99(f"etcd-grpc/{workload}"))
            table.append(Row(f"p99 of {what}, {words}", value, 1, False, "{:.2f} ×"))
    return table


def large_rows(rate: Lookup, p99: Lookup) -> list[Row]:
    """Values of 10 KB over gRPC: Caucus must not be slower than etcd, and its puts must be clearly faster."""
    table = []
    for workload, _, what in RATES:
        if workload in LARGE_WORKLOADS:
            ours, theirs = f"caucus-grpc/{workload}-10kb", f"etcd-grpc/{workload}-10kb"
            bound = 1.4 if workload == "put" else 1
            table.append(Row(f"{what}, 10 KB", ratio(rate(ours), rate(theirs)), bound, True, "{:.2f} ×"))
            table.append(Row(f"p99 of {what}, 10 KB", ratio(p99(ours), p99(theirs)), 1, False, "{:.2f} ×"))
    return table


def lookup(results: Results, name: str, *path: str) -> float | None:
    """Returns one figure of a measurement, or None if it is missing."""
    value: Any = results.get(name)
    for step in path:
        value = value.get(step) if value else None
    figure: float | None = value
    return figure


def throughput_ratio(results: Results, ours: str, theirs: str) -> float | None:
    return ratio(*(lookup(results, name, "operations_per_s") for name in (ours, theirs)))


def p99_ratio(results: Results, ours: str, theirs: str) -> float | None:
    return ratio(*(lookup(results, name, "latency_us", "p99") for name in (ours, theirs)))


def rate_rows(results: Results) -> list[Row]:
    """The throughput and the p99 of the workloads, relative to etcd or ZooKeeper."""
    def rate(name: str) -> float | None:
        return lookup(results, name, "operations_per_s")

    def p99(name: str) -> float | None:
        return lookup(results, name, "latency_us", "p99")

    table = protocol_rows(rate, p99) + large_rows(rate, p99)
    for name, words in WATCHERS.items():
        pair = f"caucus-grpc/{name}", f"etcd-grpc/{name}"
        table.append(Row(f"events to {words}", throughput_ratio(results, *pair), 2, True, "{:.2f} ×"))
        table.append(Row(f"p99 of events to {words}", p99_ratio(results, *pair), 1, False, "{:.2f} ×"))
    throughputs = [
        ("lock handoffs among 1,000 waiters", "caucus-grpc/waiters", "etcd-grpc/waiters", 1),
        ("ZooKeeper protocol: writes, vs. a warm ZooKeeper", "caucus-zookeeper/put", "zookeeper/put", 1.5),
        ("ZooKeeper protocol: reads, vs. a warm ZooKeeper's local reads", "caucus-zookeeper/get", "zookeeper/get", 1),
        ("ZooKeeper protocol: the same with sequential reads", "caucus-zookeeper-sequential/get", "zookeeper/get", 1.3),
        ("ZooKeeper protocol: lock recipe, vs. a warm ZooKeeper", "caucus-zookeeper/lock", "zookeeper/lock", 1.5),
        ("HTTP gets, vs. a warm ZooKeeper's local reads", "caucus-beside-zookeeper/get", "zookeeper/get", 1),
        ("HTTP locks, vs. a warm ZooKeeper's lock recipe", "caucus-beside-zookeeper/lock", "zookeeper/lock", 4)]
    for what, ours, theirs, bound in throughputs:
        table.append(Row(what, throughput_ratio(results, ours, theirs), bound, True, "{:.2f} ×"))
    return table


def other_rows(results: Results) -> list[Row]:
    """Memory, leases, batches and idle groups."""
    field = functools.partial(lookup, results)

    def leases(name: str) -> float | None:
        return field("caucus-grpc/leases", "figures", name)

    table = []
    for name, words in WATCHERS.items():
        memory = field(f"caucus-grpc/{name}", "figures", "rss_bytes_a_watcher")
        table.append(Row(f"resident bytes per watcher, with {words}", memory, 4096, False, "{:,.0f}"))
    table.append(Row("leases lost while 100,000 are kept alive", leases("leases_lost"), 0, False, "{:,.0f}"))
    memory = ratio(leases("rss_bytes_a_lease"), NODES)
    table.append(Row("resident bytes per lease and node", memory, 1024, False, "{:,.0f}"))
    table.append(Row("expiry delay of 10,000 simultaneous leases, in seconds", leases("ended_late_s"), 3, False, "{:.1f}"))
    slower = ratio(leases("write_p99_us_while_ending"), leases("write_p99_us_before"))
    table.append(Row("p99 of writes during that expiry, relative to before", slower, 2, False, "{:.2f} ×"))
    for name, words in (("at_rest", "when idle"), ("full", "with 100,000 keys of 256 B")):
        sizes = (field(f"{system}/memory", f"rss_bytes_{name}") for system in ("caucus-grpc", "etcd-grpc"))
        table.append(Row(f"memory of a node {words}", ratio(*sizes), 1, False, "{:.2f} ×"))
    for what, name, bound in (("keys/s in batches of 100", "caucus/batch", 60_000),
                              ("messages/s published in batches of 100", "caucus/publish", 50_000)):
        table.append(Row(what, field(name, "operations_per_s"), bound, True, "{:,.0f}"))
    return table + group_rows(field)


def rows(results: Results) -> list[Row]:
    """All targets, in the order of the table."""
    return rate_rows(results) + other_rows(results)


def group_rows(field: Callable[..., float | None]) -> list[Row]:
    """The cost of an additional group."""
    few, many = f"caucus-{FEW_GROUPS}", f"caucus-{MANY_GROUPS}"
    busy = ratio(*(field(f"{name}/put-16-a-group", "servers", "cpu_us_per_operation") for name in (many, few)))

    def a_replica(name: str) -> float | None:
        """The cost of one additional idle replica on one node."""
        with_few, with_many = (field(f"{system}/idle", name) for system in (few, many))
        return None if with_few is None or with_many is None else (with_many - with_few) / (MANY_GROUPS - FEW_GROUPS)

    idle = f"{many}/idle"
    resident = ratio(field(idle, "rss_bytes_a_node"), MEBIBYTE)
    return [
        Row(f"{MANY_GROUPS} idle groups, {NODES} nodes: % of a core", field(idle, "cpu_percent"), 5, False, "{:.1f}"),
        Row(f"{MANY_GROUPS} idle groups: MiB per node", resident, 250, False, "{:.0f}"),
        Row(f"CPU per put, {MANY_GROUPS} groups vs. {FEW_GROUPS}, 16 clients per group", busy, 1.15, False, "{:.2f} ×"),
        Row("an idle replica: % of a core", ratio(a_replica("cpu_percent"), NODES), 0.01, False, "{:.3f}"),
        Row("an idle replica: MiB", ratio(a_replica("rss_bytes_a_node"), MEBIBYTE), 2, False, "{:.2f}")]


def everyday_figures(results: Results) -> list[Figure]:
    """The part `everyday`, relative to etcd."""

    def to_etcd(what: str, case: object, name: str, unit: str, bound: str = "") -> Figure:
        ours, theirs = (results.get(f"everyday/{system}/{case}", {}).get(name) for system in ("caucus", "etcd"))
        return Figure(what, unit, ours, bound, True, theirs)

    table = []
    for size, words in EVERYDAY_VALUES.items():
        table += [to_etcd(f"CPU per put, {words}", size, "cpu_us", "µs", "≤ 0.7"),
                  to_etcd(f"thread switches per put, {words}", size, "switches", ""),
                  to_etcd(f"median latency, {words}", size, "p50_ms", "ms", "≤ 1")]
    return table


def kubernetes_figures(results: Results) -> list[Figure]:
    """The part `kubernetes`. The bound for the older binary applies to 633ed463."""
    search = results.get("kubernetes/caucus", {})
    # A complete search in which no size held misses the bounds.
    ours = search.get("nodes_held") or (0 if "nodes_max" in search else None)
    return [Figure(f"largest cluster, relative to {found['name']}", "nodes", ours, bound, True, found.get("nodes_max"))
            for name, bound in (("etcd", "≥ 1.5"), ("baseline", "≥ 1.3")) if (found := results.get(f"kubernetes/{name}"))]
