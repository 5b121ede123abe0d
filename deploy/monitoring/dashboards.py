"""The contents of the dashboards. tests/suites/monitoring/ needs an expectation for each query."""

from panels import column, graph, stat, table
from queries import FAILURES, REQUESTS, ZOOKEEPER, ZOOKEEPER_ERRORS, Scope

# The selection of nodes does not apply to the state of the cluster and its groups.
CLUSTER = Scope('job="$job"', "$__rate_interval")
NODES = Scope('job="$job",instance=~"$instance"', "$__rate_interval")


def rate(counter: str, by: str = "instance") -> str:
    return f"sum by ({by}) ({NODES.rate(counter)})"


def quantiles(histogram: str) -> dict[str, str]:
    return {"p50": NODES.quantile(0.5, histogram), "p99": NODES.quantile(0.99, histogram)}


def highest(gauge: str, by: str = "job", *matchers: str) -> str:
    return f"max by ({by}) ({CLUSTER.series(gauge, *matchers)})"


def status(name: str) -> str:
    return highest("caucus_cluster_status", "job", f'status="{name}"')


def skew(query: str) -> str:
    return f"max({query}) / avg({query})"


def by_user(*counters: str) -> dict[str, str]:
    return {name.replace("_", " ") + " {{user}}": rate(f"caucus_limits_user_{name}_total", "user") for name in counters}


UNNAMED = "Each node names its `http.metrics_users_max` busiest users, and none by default. The unnamed series covers the rest."
SHARE = CLUSTER.in_map("caucus_group_ring_ratio", "group")
SIZE, READS, WRITES = (highest(f"caucus_group_{name}", "group") for name in ("size_bytes", "read_rate", "write_rate"))
MOVING, QUEUED = (CLUSTER.in_map(f"caucus_placement_{name}_vnodes") for name in ("moving", "queued"))
COPIED, LEFT = (highest(f"caucus_placement_{name}_bytes") for name in ("copied", "remaining"))
TIME_LEFT = highest("caucus_placement_remaining_seconds")
UP, DRAINING = NODES.series("up"), NODES.series("caucus_node_draining")
REPLICAS = NODES.series("caucus_raft_replicas")
CPU = graph("CPU", "Cores in use.", "percentunit", {"{{instance}}": rate("process_cpu_seconds_total")})

OVERVIEW = [
    stat("Status", "The worst status that `caucus cluster status` reports through any node; unavailable if all are down.",
         f"2 * ({status('unavailable')} == 1) or {status('degraded')} or 2 + ({highest('up')} == 0)",
         names=[("healthy", "green"), ("degraded", "orange"), ("unavailable", "red")]),
    stat("Nodes down", "Nodes that do not respond to scrapes.", f"sum(1 - {CLUSTER.series('up')})", steps=[(1, "red")]),
    stat("Unavailable groups", "Without the placement group, all groups count as unavailable.",
         highest("caucus_cluster_unavailable_groups"), steps=[(1, "red")]),
    stat("Tolerated failures", "Further node failures that every group survives.",
         f"min({CLUSTER.series('caucus_cluster_tolerated_node_failures')})", base="orange", steps=[(1, "green")]),
    stat("Failed requests", "The share of client requests that failed or timed out, as in CaucusRequestsFail.",
         CLUSTER.failure_ratio(), "percentunit", steps=[(0.01, "red")]),
    stat("Latency, p99", "Requests that never wait by design, as in CaucusSlowRequests.",
         CLUSTER.latency(0.99), "s", steps=[(0.5, "orange")]),
    stat("Ring skew", "The largest share of the ring divided by the mean; 1 is even.", skew(SHARE), steps=[(1.25, "orange")]),
    stat("Size skew", "The size of the largest group divided by the mean; 1 is even.", skew(SIZE), base="text"),
    stat("Load skew", "The reads and writes of the busiest group divided by the mean; 1 is even.",
         skew(f"{READS} + {WRITES}"), base="text"),
    stat("Vnodes to move", "Vnodes in running and queued moves.", f"{MOVING} + {QUEUED}", steps=[(1, "blue")]),
    stat("Replica moves", "Groups with a membership change in progress.", CLUSTER.changing_groups(), steps=[(1, "blue")]),
    stat("Rebalancing paused", "Whether `caucus rebalance pause` is in effect.", CLUSTER.in_map("caucus_placement_paused"),
         names=[("no", "green"), ("yes", "orange")]),
    table("Nodes", "Replicas and leaders include the placement group.", "instance", {
        "Node": column(NODES.series("caucus_node_id")),
        "State": column(f"1 + {DRAINING} * (1 + ({REPLICAS} == bool 0)) or {UP}",
                        names=[("down", "red"), ("up", "green"), ("draining", "blue"), ("drained", "text")]),
        "Replicas": column(REPLICAS),
        "Leaders": column(NODES.series("caucus_raft_led_groups")),
        "Requests": column(NODES.total(REQUESTS, "instance"), "reqps"),
        "CPU": column(rate("process_cpu_seconds_total"), "percentunit"),
        "Memory": column(NODES.series("process_resident_memory_bytes"), "bytes"),
        "Free disk": column(NODES.series("caucus_engine_free_bytes"), "bytes")}),
    table("Groups", "Group 0 is the placement group. Leaders measure the size and the load every ten seconds.", "group", {
        "Ring share": column(SHARE, "percentunit", is_bar=True),
        "Vnodes": column(CLUSTER.in_map("caucus_group_vnodes", "group")),
        "Size": column(SIZE, "bytes"),
        "Reads": column(READS, "rps"),
        "Writes": column(WRITES, "wps"),
        "Leader": column(f"{highest('caucus_group_leader', 'group')} or 0 * {SHARE}", names=[("none", "red")])}),
    graph("Requests", "Client requests: HTTP by route, etcd by call, ZooKeeper by operation.", "reqps",
          {"{{route}}": NODES.only("http").total(REQUESTS, "route"),
           "etcd {{call}}": NODES.only("etcd").total(REQUESTS, "call"),
           "ZooKeeper {{operation}}": rate(ZOOKEEPER, "operation"),
           "ZooKeeper unanswered": rate(ZOOKEEPER_ERRORS, "job")}),
    graph("Failures by protocol", "Server errors, and requests that their clients abandoned.", "reqps",
          {"{{protocol}}": NODES.total(FAILURES, "protocol")}),
    graph("Request latency", "All protocols, without locks, watches and other requests that wait by design.", "s",
          {"p50": NODES.latency(0.5), "p99": NODES.latency(0.99)}),
    graph("Problems", "1 while the cluster has a problem of this kind.", "short",
          {"{{kind}}": highest("caucus_cluster_problems", "kind")}),
    graph("Leader changes", "Elections and transfers. Frequent changes in an idle cluster indicate slow machines.", "short",
          {"{{instance}}": f"increase({NODES.series('caucus_raft_leader_changes_total')}[{NODES.window}])"}),
    graph("Stopped replicas", "A value above 0 means that a replica detected corrupt data.", "short",
          {"{{instance}}": NODES.stopped_replicas()}),
    CPU,
    graph("Memory", "Resident memory.", "bytes",
          {"{{instance}}": NODES.series("process_resident_memory_bytes")}),
    graph("Follower phase", "The phase in follower mode. An ordinary cluster is a primary.", "short",
          {"{{phase}}": highest("caucus_follow_phases", "phase") + " == 1"}),
    graph("Follower lag", "The age of the newest state that a forced promotion would keep.", "s",
          {"lag": highest("caucus_follow_lag_seconds")}),
    graph("Requests by user", UNNAMED, "reqps", by_user("requests", "waits", "refusals")),
    graph("Bytes by user", UNNAMED, "Bps", by_user("bytes", "scanned_bytes")),
    graph("Background task failures", "Failed attempts by task. A few are normal during an election.", "ops",
          {"{{task}}": rate("caucus_node_task_failures_total", "task")}) | {"gridPos": {"w": 24, "h": 8}},
]

LATENCY = [
    graph("Request latency by protocol, p99", "Requests that never wait by design.", "s",
          {"{{protocol}}": NODES.latency(0.99, "protocol")}),
    graph("Request latency by method, p99", "HTTP requests that never wait by design.", "s",
          {"{{method}}": NODES.only("http").latency(0.99, "method")}),
    graph("Proposal latency", "Time until a quorum has synced a log entry and the leader has applied it.", "s",
          quantiles("caucus_shard_entry_seconds")),
    graph("Log fsync latency, p99", "Disk latency. Every write waits for an fsync of the log.", "s",
          {"{{instance}}": NODES.sync_latency()}),
    graph("Apply write latency, p99", "Time to write applied entries to the state machine, without an fsync.", "s",
          {"{{instance}}": NODES.quantile(0.99, "caucus_raft_apply_write_seconds", "instance")}),
    graph("Peer round-trip time, p99", "Network latency between nodes.", "s",
          {"{{instance}}": NODES.quantile(0.99, "caucus_raft_peer_round_trip_seconds", "instance")}),
    graph("Revision grant latency", "Time to obtain a block of revisions from the placement group.", "s",
          quantiles("caucus_shard_ask_seconds")),
    graph("ReadIndex latency", "Time to confirm a leadership. While writes are rare, most etcd gets skip this step.", "s",
          quantiles("caucus_raft_confirm_seconds")),
    graph("Cross-group transaction latency", "Time from the first Prepare to the decision.", "s",
          quantiles("caucus_shard_transaction_seconds")),
    graph("Longest request queue", "A long queue indicates overload, or a group that has lost its quorum.", "short",
          {"writes {{instance}}": NODES.series("caucus_shard_write_queue_requests"),
           "reads {{instance}}": NODES.series("caucus_shard_read_queue_requests")}),
    graph("Retries", "Router retries, by reason.", "reqps",
          {"{{reason}}": rate("caucus_router_retries_total", "reason")}),
]

QUEUE_DELAY, SHED = "caucus_overload_queue_delay_seconds", "caucus_overload_shed_requests_total"


def shed(causes: str) -> dict[str, str]:
    matcher = f'cause=~"{causes}"'
    return {"{{queue}} {{cause}}": f"sum by (queue, cause) ({NODES.rate(SHED, matcher)})"}


OVERLOAD = [
    graph("Queueing delay by queue, p99", "Time that requests wait before their work begins.", "s",
          {"{{queue}}": NODES.quantile(0.99, QUEUE_DELAY, "queue")}),
    graph("Queueing delay by node, p99", "A single slow node indicates a hot group, or unevenly spread clients.", "s",
          {"{{instance}}": NODES.quantile(0.99, QUEUE_DELAY, "instance")}),
    graph("Refused requests", "The request would have missed its deadline, or the queue was full.", "reqps",
          shed("delay|full")),
    graph("Dropped requests", "The deadline passed in the queue, or the caller left.", "reqps", shed("expired|abandoned")),
    graph("Shed requests by node", "Refused and dropped requests.", "reqps", {"{{instance}}": rate(SHED)}),
    CPU,
    graph("Suppressed retries", "Retries and hedged requests beyond the router's budget. Elections also cause some.", "reqps",
          {"{{instance}}": rate("caucus_overload_suppressed_retries_total")}),
    graph("Shared listings", "Listings that shared one read. A peak means that many clients list the same keys.", "reqps",
          {"{{instance}}": rate("caucus_overload_shared_listings_total")}),
]

RING = [
    graph("Ring share by group", "The ranges of split directories do not count.", "percentunit", {"group {{group}}": SHARE}),
    graph("Size by group", "The estimated size of one replica, including history.", "bytes", {"group {{group}}": SIZE}),
    graph("Load by group", "Keys read from the leader, and keys written.", "ops",
          {"reads {{group}}": READS, "writes {{group}}": WRITES}),
    graph("Rebalancing progress", "The bytes of moves and replica copies since rebalancing was last idle.", "bytes",
          {"copied": COPIED, "remaining": LEFT}),
    graph("Rebalancing time left", "At the copy rate of the last 30 seconds. A gap means that the time is unknown.", "s",
          {"time left": f"{TIME_LEFT} > 0 or {LEFT} == 0"}),
    graph("Vnode moves", "Vnodes in running and queued moves.", "short", {"moving": MOVING, "queued": QUEUED}),
    graph("Vnodes moved", "Vnodes moved to other groups per second.", "short",
          {"{{instance}}": rate("caucus_shard_moved_vnodes_total")}),
    graph("Bytes moved", "Vnode data is copied while the vnodes continue to serve requests.", "Bps",
          {"{{instance}}": rate("caucus_shard_moved_bytes_total")}),
    graph("Vnode freeze duration", "Time for which the last attempt of a move blocked the requests for its vnodes.", "s",
          quantiles("caucus_shard_move_still_seconds")),
    graph("Membership changes in progress", "A value that stays above 0 indicates that a node is down or slow.", "short",
          {"groups": CLUSTER.changing_groups()}),
    graph("Replicas", "By node.", "short",
          {"{{instance}}": NODES.series("caucus_raft_replicas")}),
    graph("Leaders per node", "By node.", "short",
          {"{{instance}}": NODES.series("caucus_raft_led_groups")}),
    graph("Writes by node", "Writes processed by the leaders on each node.", "wps",
          {"{{instance}}": rate("caucus_shard_writes_total")}),
    graph("Cluster map epoch", "A node whose epoch lags is not receiving updates from the placement group.", "short",
          {"{{instance}}": NODES.series("caucus_router_map_epoch")}),
    graph("Split directories", "A changing directory is being split or merged.", "short",
          {"directories": CLUSTER.in_map("caucus_placement_split_directories"),
           "ranges": CLUSTER.in_map("caucus_placement_split_ranges"),
           "changing directories": CLUSTER.in_map("caucus_placement_changing_directories")}),
]

STORAGE = [
    graph("Disk usage", "Data files and the write-ahead log.", "bytes",
          {"data {{instance}}": NODES.series("caucus_engine_disk_bytes"),
           "log {{instance}}": NODES.series("caucus_engine_wal_bytes")}),
    graph("Free disk space", "Writes are rejected when only the reserve is left.", "bytes",
          {"{{instance}}": NODES.series("caucus_engine_free_bytes")}),
    graph("Syncs", "Syncs performed and syncs requested. The difference is saved by group commit.", "ops",
          {"performed {{instance}}": rate("caucus_engine_syncs_total"),
           "requested {{instance}}": rate("caucus_engine_sync_requests_total")}),
    graph("Sync latency, p99", "Every write waits for an fsync of the log.", "s",
          {"{{instance}}": NODES.sync_latency()}),
    graph("Duration of the current sync", "A value above one second indicates a failing disk.", "s",
          {"{{instance}}": NODES.series("caucus_engine_running_sync_seconds")}),
    graph("Log write throughput", "Raft log entries of all groups.", "Bps",
          {"{{instance}}": rate("caucus_raft_log_written_bytes_total")}),
    graph("Storage engine memory", "Memtables and the block cache.", "bytes",
          {"memtables {{instance}}": NODES.series("caucus_engine_memtable_bytes"),
           "block cache {{instance}}": NODES.series("caucus_engine_block_cache_bytes")}),
    graph("Pending compaction", "Continuous growth means that the disk is too slow for the write rate.", "bytes",
          {"{{instance}}": NODES.series("caucus_engine_pending_compaction_bytes")}),
    graph("Write stalls", "1 while writes are stalled until flushes and compactions catch up.", "short",
          {"{{instance}}": NODES.series("caucus_engine_stopped_writes")}),
    graph("History records removed", "Records removed by history compaction.", "ops",
          {"{{instance}}": rate("caucus_shard_compacted_records_total")}),
]

WATCHES_AND_LEASES = [
    graph("Open watches", "The watches of clients, by node.", "short",
          {"{{instance}}": NODES.series("caucus_router_watches"),
           "ZooKeeper {{instance}}": NODES.series("caucus_zookeeper_watches")}),
    graph("Lagging watches", "Watches that wait for history or for a stalled group, counted once per group.", "short",
          {"{{instance}}": NODES.series("caucus_router_lagging_watches")}),
    graph("Watch lag", "The longest time for which a lagging watch has been behind.", "s",
          {"{{instance}}": NODES.series("caucus_router_watch_lag_seconds")}),
    graph("Slow watch consumers", "Watches whose clients read too slowly. They catch up from history automatically.", "ops",
          {"{{instance}}": rate("caucus_router_watches_demoted_total")}),
    graph("Watch catch-up reads", "Reads of history for events that were no longer in memory.", "ops",
          {"{{instance}}": rate("caucus_shard_watch_past_reads_total")}),
    graph("Leases", "Leases of the groups that each node leads.", "short",
          {"{{instance}}": NODES.series("caucus_shard_leases")}),
    graph("Keepalives", "Keepalives that renewed an existing lease.", "ops",
          {"{{instance}}": rate("caucus_shard_keepalives_total")}),
    graph("Ended leases", "By reason. Many simultaneous expirations indicate that clients were disconnected.", "ops",
          {"{{reason}}": rate("caucus_shard_ended_leases_total", "reason")}),
]

DASHBOARDS = {
    "cluster": ("cluster", OVERVIEW),
    "latency": ("latency", LATENCY),
    "overload": ("overload", OVERLOAD),
    "ring": ("ring and rebalancing", RING),
    "storage": ("storage", STORAGE),
    "watches-and-leases": ("watches and leases", WATCHES_AND_LEASES),
}
