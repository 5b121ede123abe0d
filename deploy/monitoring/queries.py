"""The definitions that the recording rules, and thus the alerts, share with the panels."""

import dataclasses

# The routes whose requests never wait by design. A unit test compares them with `TrafficClass::Timed`.
TIMED_ROUTES = 'route=~"/v1/(kv.*|batch|txn|leases|counters)"'
# etcd's calls have their own metric, because gRPC fails with HTTP status 200. Probes and scrapes are not client requests.
CLIENT_ROUTES = 'route!~"grpc|/v3|/healthz|/readyz|/metrics"'
TIMED_CALLS = 'call!~"Lock|Campaign|Compact|Defragment|Hash|HashKV"'

HTTP, ETCD = "caucus_http_requests_total", "caucus_etcd_requests_total"
ZOOKEEPER, ZOOKEEPER_ERRORS = "caucus_zookeeper_requests_total", "caucus_zookeeper_server_errors_total"

# Each source is a protocol, a metric and its matchers.
Sources = list[tuple[str, ...]]
REQUESTS: Sources = [("http", HTTP, CLIENT_ROUTES), ("etcd", ETCD), ("zookeeper", ZOOKEEPER), ("zookeeper", ZOOKEEPER_ERRORS)]
# A client that abandons a request has usually reached its deadline, unless the request waits by design.
FAILURES: Sources = [
    ("http", HTTP, CLIENT_ROUTES, 'code=~"5.."'),
    ("http", HTTP, TIMED_ROUTES, 'code="499"'),
    ("etcd", ETCD, 'code=~"Unavailable|Internal|DataLoss|ResourceExhausted"'),
    ("etcd", ETCD, 'code=~"Cancelled|DeadlineExceeded"', 'call!~"Lock|Campaign"'),
    ("zookeeper", ZOOKEEPER_ERRORS),
]
LATENCIES: Sources = [
    ("http", "caucus_http_request_duration_seconds_bucket", TIMED_ROUTES),
    ("etcd", "caucus_etcd_request_duration_seconds_bucket", TIMED_CALLS),
    ("zookeeper", "caucus_zookeeper_request_duration_seconds_bucket"),
]


@dataclasses.dataclass(frozen=True)
class Scope:
    """Builds the queries of one job, with rates over `window`."""

    matchers: str
    window: str
    protocols: tuple[str, ...] = ("http", "etcd", "zookeeper")

    def only(self, protocol: str) -> Scope:
        return dataclasses.replace(self, protocols=(protocol,))

    def series(self, metric: str, *matchers: str) -> str:
        return f"{metric}{{{','.join([self.matchers, *matchers])}}}"

    def rate(self, metric: str, *matchers: str) -> str:
        return f"rate({self.series(metric, *matchers)}[{self.window}])"

    def quantile(self, quantile: float, histogram: str, by: str = "job") -> str:
        return f"histogram_quantile({quantile}, sum by ({by}, le) ({self.rate(histogram + '_bucket')}))"

    def total(self, sources: Sources, by: str = "job") -> str:
        rates = [f'label_replace({self.rate(*selector)}, "protocol", "{protocol}", "", "")'
                 for protocol, *selector in sources if protocol in self.protocols]
        return f"sum by ({by}) ({' or '.join(rates)})"

    def failure_ratio(self, by: str = "job") -> str:
        requests = self.total(REQUESTS, by)
        return f"({self.total(FAILURES, by)} or 0 * {requests}) / {requests}"

    def latency(self, quantile: float, by: str = "job") -> str:
        return f"histogram_quantile({quantile}, {self.total(LATENCIES, by + ', le')})"

    def sync_latency(self) -> str:
        return self.quantile(0.99, "caucus_raft_log_sync_seconds", "job, instance")

    def stopped_replicas(self) -> str:
        return f"{self.series('caucus_raft_stopped_replicas')} + {self.series('caucus_raft_doubted_replicas')}"

    def in_map(self, metric: str, by: str = "job") -> str:
        """A value of the cluster map, without the nodes whose map is outdated."""
        epoch = self.series("caucus_router_map_epoch")
        outdated = f"{epoch} < on (job) group_left () max by (job) ({epoch})"
        return f"max by ({by}) ({self.series(metric)} unless on (job, instance) ({outdated}))"

    def changing_groups(self) -> str:
        return self.in_map("caucus_placement_changing_groups")


RULES = Scope('job="caucus"', "5m")
RECORDS = {
    "job:caucus_requests:rate5m": RULES.total(REQUESTS),
    "job:caucus_failed_requests:ratio_rate5m": RULES.failure_ratio(),
    "job:caucus_request_duration_seconds:p99_rate5m": RULES.latency(0.99),
    "job:caucus_http_requests:rate5m": RULES.only("http").total(REQUESTS),
    "job:caucus_http_failed_requests:ratio_rate5m": RULES.only("http").failure_ratio(),
    "job:caucus_http_request_duration_seconds:p99_rate5m": RULES.only("http").latency(0.99),
    "instance:caucus_raft_log_sync_seconds:p99_rate5m": RULES.sync_latency(),
    "instance:caucus_raft_stopped_replicas:sum": RULES.stopped_replicas(),
    "job:caucus_placement_changing_groups:max": RULES.changing_groups(),
}
