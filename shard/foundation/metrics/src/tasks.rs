//! Reports the failures of background tasks, which have no client to return an error to.

use std::fmt::Display;
use std::time::{Duration, Instant};

use caucus_sync::Mutex;

/// The time for which failures must repeat before [`BackgroundTask::retries`] warns. An election takes less.
const GRACE: Duration = Duration::from_secs(10);
/// The minimum interval between two warnings of a task.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A failure after this time without failures is not a repetition.
const STREAK_GAP: Duration = Duration::from_secs(300);

crate::table! {
    /// Failed attempts of background tasks
    FAILURES = describe_counter "caucus_node_task_failures_total" in Count by "task";
}

macro_rules! tasks {
    ($($variant:ident $label:literal $work:literal,)*) => {
        /// A kind of background task. All tasks of a kind share one series and one limit on warnings.
        #[derive(Debug, Clone, Copy)]
        pub enum BackgroundTask {
            $(#[doc = concat!("The task that ", $work, ".")] $variant,)*
        }

        const LABELS: &[&str] = &[$($label),*];
    };
}

tasks! {
    Accept "accept" "accepts connections and datagrams",
    Accounts "accounts" "fetches the users and roles",
    Audit "audit" "writes the audit log",
    Backup "backup" "creates scheduled backups, and holds their history",
    CertificateReload "certificate_reload" "reloads changed certificates",
    Cleanup "cleanup" "releases the leases, locks and records that a request has left",
    ClusterMap "cluster_map" "fetches the cluster map",
    Compaction "compaction" "removes history",
    ConsistencyCheck "consistency_check" "compares the replicas of a group",
    Controller "controller" "proposes the changes of the catalog",
    Conversion "conversion" "converts stored data to a new format",
    DnsCache "dns_cache" "copies the registry for DNS",
    Follower "follower" "copies the source of a follower",
    HealthCheck "health_check" "checks the instances of services",
    IdempotencyExpiry "idempotency_expiry" "deletes the expired idempotency records of an idle group",
    LeaseExpiry "lease_expiry" "checkpoints leases, and ends the expired ones",
    LockQueue "lock_queue" "follows the queues of locks and elections",
    LogPurge "log_purge" "purges Raft logs",
    Membership "membership" "starts, copies and removes replicas, and transfers leadership",
    NodeState "node_state" "persists what the node needs after a restart",
    Oracle "oracle" "reserves and requests revisions",
    PlacementReport "placement_report" "reports to the placement group",
    RecordedResponses "recorded_responses" "keeps room for recorded responses",
    RevisionTimes "revision_times" "records the times of revisions",
    Storage "storage" "reclaims space and verifies files",
    TopicRetention "topic_retention" "removes the old messages of topics",
    TraceExport "trace_export" "exports traces",
    TxnRecovery "txn_recovery" "completes abandoned transactions",
    Usage "usage" "measures quotas, trees and directories",
    VnodeMove "vnode_move" "moves vnodes",
    WatchFeed "watch_feed" "receives changes for watches",
    ZnodeExpiry "znode_expiry" "deletes expired znodes and empty containers",
    ZookeeperSessions "zookeeper_sessions" "renews ZooKeeper sessions",
}

static STREAKS: Mutex<[Option<TaskFailures>; LABELS.len()]> = Mutex::new([None; LABELS.len()]);

/// Exports a zero for each task, so that Prometheus sees the first failure as an increase.
pub fn register() {
    for label in LABELS {
        metrics::counter!(FAILURES, "task" => *label).increment(0);
    }
}

impl BackgroundTask {
    /// Counts a failure of a task that logs its own message.
    pub fn count_failure(self) {
        metrics::counter!(FAILURES, "task" => LABELS[self as usize]).increment(1);
    }

    /// Counts a failure, and logs a warning unless the task has logged one in the last minute.
    pub fn failed(self, error: impl Display) {
        self.report(&error, Duration::ZERO);
    }

    /// Like [`failed`](Self::failed), for a failure that is normal during an election or a start. Only failures that keep
    /// repeating cause a warning.
    pub fn retries(self, error: impl Display) {
        self.report(&error, GRACE);
    }

    #[cold]
    #[allow(
        clippy::disallowed_methods,
        reason = "the time selects only a log level"
    )]
    fn report(self, error: &dyn Display, grace: Duration) {
        let (task, now) = (LABELS[self as usize], Instant::now());
        self.count_failure();
        let mut streaks = STREAKS.lock().expect("the mutex is not poisoned");
        let due = streaks[self as usize]
            .get_or_insert(TaskFailures::new(now))
            .record(now, grace);
        drop(streaks);
        match due {
            Some(failures) => {
                tracing::warn!(task, failures, %error, "a background task has failed")
            }
            // The next warning counts this failure.
            None => tracing::debug!(task, %error, "a background task has failed"),
        }
    }
}

/// The recent failures of a task.
#[derive(Clone, Copy)]
struct TaskFailures {
    first: Instant,
    last: Instant,
    next_warning: Instant,
    unreported: u64,
}

impl TaskFailures {
    fn new(now: Instant) -> TaskFailures {
        TaskFailures {
            first: now,
            last: now,
            next_warning: now,
            unreported: 0,
        }
    }

    /// Records a failure. If a warning is due, returns the number of failures that it covers.
    fn record(&mut self, now: Instant, grace: Duration) -> Option<u64> {
        if now > self.last + STREAK_GAP {
            *self = TaskFailures::new(now);
        }
        self.last = now;
        self.unreported += 1;
        if now < self.next_warning.max(self.first + grace) {
            return None;
        }
        self.next_warning = now + WARNING_INTERVAL;
        Some(std::mem::take(&mut self.unreported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any origin serves")]
    fn repeated_failures_cause_one_warning_per_minute() {
        let origin = Instant::now();
        let mut streak = TaskFailures::new(origin);
        let mut at = |second, grace| streak.record(origin + Duration::from_secs(second), grace);
        let warnings = (0..140).filter_map(|second| Some((second, at(second, GRACE)?)));
        assert_eq!(Vec::from_iter(warnings), [(10, 11), (70, 60), (130, 60)]);
        assert_eq!(at(1000, GRACE), None);
        assert_eq!(at(2000, Duration::ZERO), Some(1));
        assert_eq!(at(2001, Duration::ZERO), None);
    }
}
