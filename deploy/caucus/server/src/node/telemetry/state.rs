//! Metrics that are collected on each scrape: those of the process, the data sizes, the splits, and etcd's names.

use std::fmt::{Display, Write as _};
use std::sync::{Arc, OnceLock, Weak};

use caucus_activity::Activity;
use caucus_engine::Stats;
use caucus_frontend::metrics::QuotaObserver;
use caucus_metrics::Metric;
use caucus_process::clock::unix_ms;
use caucus_process::log_queue::STDERR;
use caucus_raft::{Group, Host};
use caucus_ring::{ClusterMap, GroupId, NodeId};
use caucus_router::Router;
use caucus_sync::watch;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::config::number_after;
use crate::node::facts::database;

/// The components of a node that provide metrics and its readiness once it has started.
pub(in crate::node) struct MetricSources {
    pub(in crate::node) id: NodeId,
    pub(in crate::node) host: Arc<Host>,
    pub(in crate::node) data_sizes: watch::Receiver<caucus_node::DiskUsage>,
    pub(in crate::node) router: Router,
    /// Set once the node serves clients.
    pub(in crate::node) quotas: OnceLock<QuotaObserver>,
    pub(in crate::node) activity: OnceLock<Weak<Activity>>,
}

caucus_metrics::table! {
    /// Estimated size of the current keys and values in the data files
    LIVE = describe_gauge "caucus_engine_live_bytes" in Bytes;
    /// Estimated size of the overwritten and deleted values in the data files, with their revision index
    HISTORY = describe_gauge "caucus_engine_history_bytes" in Bytes;
    /// Directories that are split over several groups, in this node's cluster map
    SPLIT_DIRECTORIES = describe_gauge "caucus_placement_split_directories" in Count;
    /// Key ranges of all split directories, in this node's cluster map
    SPLIT_RANGES = describe_gauge "caucus_placement_split_ranges" in Count;
    /// Directories with a split or merge in progress, in this node's cluster map
    CHANGING_DIRECTORIES = describe_gauge "caucus_placement_changing_directories" in Count;
    /// Wall clock of the machine, in seconds of Unix time
    CLOCK = describe_gauge "caucus_node_time_seconds" in Seconds;
    /// Log lines that standard error did not accept
    DROPPED_LINES = describe_counter "caucus_node_dropped_log_lines_total" in Count;
    /// Live asynchronous tasks
    TASKS = describe_gauge "caucus_node_tasks" in Count;
    /// Total CPU time on all cores
    CPU = describe_counter "process_cpu_seconds_total" in Seconds;
    /// Start time of the process, in seconds of Unix time
    STARTED = describe_gauge "process_start_time_seconds" in Seconds;
    /// Resident memory
    RESIDENT = describe_gauge "process_resident_memory_bytes" in Bytes;
    /// Virtual memory
    VIRTUAL = describe_gauge "process_virtual_memory_bytes" in Bytes;
    /// Open file descriptors, including connections
    OPEN_FILES = describe_gauge "process_open_fds" in Count;
    /// Maximum number of open file descriptors
    MAX_FILES = describe_gauge "process_max_fds" in Count;
    /// Whether every group with a replica on this node has a leader with a quorum
    HAS_LEADER = describe_gauge "etcd_server_has_leader" in Count;
    /// Whether this node is the leader of the placement group
    IS_LEADER = describe_gauge "etcd_server_is_leader" in Count;
    /// Leader changes of the local group that has had the most
    LEADER_CHANGES = describe_counter "etcd_server_leader_changes_seen_total" in Count;
    /// Entries committed in the groups with a replica on this node; decreases when a replica is removed
    COMMITTED = describe_gauge "etcd_server_proposals_committed_total" in Count;
    /// Entries applied by the replicas on this node; decreases when a replica is removed
    APPLIED = describe_gauge "etcd_server_proposals_applied_total" in Count;
    /// Uncommitted entries in the groups that this node leads
    PENDING = describe_gauge "etcd_server_proposals_pending" in Count;
    /// Proposals rejected or lost on this node
    FAILED = describe_counter "etcd_server_proposals_failed_total" in Count;
    /// Size of the data files and the write-ahead log
    SIZE = describe_gauge "etcd_mvcc_db_total_size_in_bytes" in Bytes;
    /// Size of the data files, and of the log records that are not in them yet
    SIZE_IN_USE = describe_gauge "etcd_mvcc_db_total_size_in_use_in_bytes" in Bytes;
    /// Database size at which writes are rejected, given the current free disk space
    QUOTA = describe_gauge "etcd_server_quota_backend_bytes" in Bytes;
}

/// A page in the Prometheus text format.
#[derive(Default)]
pub(super) struct MetricsPage(pub(super) String);

impl MetricsPage {
    /// Appends a metric from the table above.
    fn add(&mut self, name: &str, value: impl Display) {
        self.family(METRICS, name, [("", value)]);
    }

    /// Appends a metric of `table`. Each sample has its labels in braces, or an empty string.
    pub(super) fn family<L: Display, V: Display>(
        &mut self,
        table: &[Metric],
        name: &str,
        samples: impl IntoIterator<Item = (L, V)>,
    ) {
        let Some(metric) = table.iter().find(|metric| metric.name == name) else {
            return;
        };
        let (kind, meaning) = (metric.kind.under(name), metric.meaning);
        // Writing to a string cannot fail.
        for (index, (labels, value)) in samples.into_iter().enumerate() {
            if index == 0 {
                let _ = writeln!(self.0, "# HELP {name} {meaning}\n# TYPE {name} {kind}");
            }
            let _ = writeln!(self.0, "{name}{labels} {value}");
        }
    }

    /// Appends the standard Prometheus process metrics. Values that the system does not provide are omitted.
    pub(super) fn process(&mut self, started_at: f64, tasks: usize) {
        self.add(CLOCK, unix_ms() as f64 / 1000.0);
        self.add(DROPPED_LINES, STDERR.dropped());
        self.add(TASKS, tasks);
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        self.add(CPU, cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9);
        self.add(STARTED, started_at);
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        for (name, field) in [(RESIDENT, "VmRSS:"), (VIRTUAL, "VmSize:")] {
            if let Some(kib) = number_after(&status, field) {
                self.add(name, kib * 1024);
            }
        }
        if let Ok(files) = std::fs::read_dir("/proc/self/fd") {
            // One descriptor is the open directory itself.
            self.add(OPEN_FILES, files.count().saturating_sub(1));
        }
        if let Some(files) = getrlimit(Resource::Nofile).current {
            self.add(MAX_FILES, files);
        }
    }

    /// Appends the node's metrics, most of which have etcd's names. `counted` is the recorder's rendered output.
    pub(super) fn node(&mut self, watched: &MetricSources, stats: &Stats, counted: &str) {
        let groups = watched.host.groups();
        if !groups.is_empty() {
            self.leaders(&watched.host, &groups);
            self.proposals(&groups);
            let sizes = *watched.data_sizes.borrow();
            self.add(LIVE, sizes.live_bytes);
            self.add(HISTORY, sizes.history_bytes);
            self.add(FAILED, failed_proposals(counted));
        }
        self.database(stats);
        if let Some(activity) = watched.activity.get().and_then(Weak::upgrade) {
            super::users::add(self, &activity.user_series());
        }
        if let Some(map) = watched.router.map() {
            self.splits(&map);
            super::ring::add_map(self, &map, watched.id);
        }
    }

    fn splits(&mut self, map: &ClusterMap) {
        let (mut split, mut ranges, mut changing) = (0, 0, 0);
        for directory in &map.splits().directories {
            changing += usize::from(directory.target.is_some());
            if !directory.ranges.is_empty() {
                split += 1;
                ranges += directory.layout(map.owner(directory.vnode)).len();
            }
        }
        self.add(SPLIT_DIRECTORIES, split);
        self.add(SPLIT_RANGES, ranges);
        self.add(CHANGING_DIRECTORIES, changing);
    }

    fn leaders(&mut self, host: &Host, groups: &[Group]) {
        let led = groups.iter().all(|group| host.contact(group).has_leader);
        self.add(HAS_LEADER, u8::from(led));
        let leads = host.led_groups().contains(&GroupId::PLACEMENT.0);
        self.add(IS_LEADER, u8::from(leads));
        let changes = groups.iter().map(Group::leader_changes).max();
        self.add(LEADER_CHANGES, changes.unwrap_or(0));
    }

    fn proposals(&mut self, groups: &[Group]) {
        let (mut committed, mut applied, mut pending) = (0, 0, 0);
        for group in groups {
            let progress = group.progress();
            committed += progress.committed;
            applied += progress.applied;
            if group.leadership().here {
                pending += progress.last.saturating_sub(progress.committed);
            }
        }
        self.add(COMMITTED, committed);
        self.add(APPLIED, applied);
        self.add(PENDING, pending);
    }

    fn database(&mut self, stats: &Stats) {
        let database = database(stats);
        self.add(SIZE, database.bytes);
        self.add(SIZE_IN_USE, database.data_bytes);
        // Without a reserve, only a full disk rejects writes, so there is no quota.
        if stats.reserve_bytes > 0 {
            let room = stats.free_bytes.saturating_sub(stats.reserve_bytes);
            self.add(QUOTA, database.bytes + room);
        }
    }
}

/// Sums `caucus_raft_proposals_total` over all results except `applied`.
fn failed_proposals(counted: &str) -> u64 {
    let name = "caucus_raft_proposals_total";
    let all = caucus_metrics::text::sum(counted, name, &[]);
    let applied = caucus_metrics::text::sum(counted, name, &[("result", "applied")]);
    (all.unwrap_or(0.0) - applied.unwrap_or(0.0)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unapplied_proposals_count_as_failed() {
        let counted = "# TYPE caucus_raft_proposals_total counter\n\
                       caucus_raft_proposals_total{result=\"applied\"} 90\n\
                       caucus_raft_proposals_total{result=\"refused\"} 2\n\
                       caucus_raft_proposals_total{result=\"unknown\"} 1\n";
        assert_eq!(failed_proposals(counted), 3);
    }

    #[test]
    fn process_metrics_are_exported() {
        let mut page = MetricsPage::default();
        page.process(1.5, 7);
        for name in [
            "caucus_node_tasks",
            "caucus_node_time_seconds",
            "process_cpu_seconds_total",
            "process_start_time_seconds",
            "process_resident_memory_bytes",
            "process_virtual_memory_bytes",
            "process_open_fds",
            "process_max_fds",
        ] {
            let value = page
                .0
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            let value: f64 = value.expect(name).parse().expect("a number");
            assert!(value > 0.0, "{name} {value}");
        }
    }
}
