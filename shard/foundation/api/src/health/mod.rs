//! The health model: a pure function of the cluster map and the nodes' latest reports.
//!
//! ```text
//!   node ── report, every second ──▶ placement leader ─┬─ all reports ─▶ /v1/cluster, safe-to-stop ─▶ CLI, doctor, console
//!                                                      └─ summary ─────▶ metrics and alerts, four-letter commands
//! ```
//!
//! Without a placement leader, `/v1/cluster` queries each node for its disk, because full disks can be the cause.
//!
//! Reports of different nodes are up to a second apart. The rules therefore accept any sufficient evidence for a quorum, so
//! that a leadership transfer does not look like an outage.

mod alarms;
mod disks;
mod following;
mod holds;
mod idempotency;
mod overload;
mod problems;
mod progress;
mod redundancy;
mod repair;
mod restores;
mod service_checks;
mod stop;
#[cfg(test)]
mod tests;
mod view;
mod watch_lag;
mod work;

pub use caucus_accounts::AlarmKind;
use caucus_ring::{ClusterMap, GroupId};

pub use self::following::{FollowerHealth, without_names};
pub use self::holds::is_nearly_full;
pub use self::redundancy::{HealthWarning, Tolerance, spread_gain};
pub use self::repair::Repair;
pub use self::view::{Liveness, SILENT_AFTER_MS, View};
use crate::placement::HealthSummary;

/// The severity of a problem. The status of a cluster is that of its worst problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// The cluster has no problem.
    Healthy,
    /// The cluster needs attention. It serves all requests, unless it is a stopped or copying follower.
    Degraded,
    /// Some requests fail.
    Unavailable,
}

impl Status {
    /// Every status.
    pub const ALL: [Status; 3] = [Status::Healthy, Status::Degraded, Status::Unavailable];

    /// The name in responses and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Status::Healthy => "healthy",
            Status::Degraded => "degraded",
            Status::Unavailable => "unavailable",
        }
    }

    /// The status of a cluster with these problems.
    pub fn of(problems: &[HealthProblem]) -> Status {
        let all = problems.iter().map(|problem| problem.status);
        all.max().unwrap_or(Status::Healthy)
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident $name:literal,)*) => {
        /// The cause of a problem.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$doc])* $kind,)*
        }

        impl Kind {
            /// Every kind.
            pub const ALL: &[Kind] = &[$(Kind::$kind,)*];

            /// The name in responses and metrics.
            pub fn name(self) -> &'static str {
                match self { $(Kind::$kind => $name,)* }
            }
        }
    };
}

kinds! {
    /// A group has no leader that a quorum follows.
    NoQuorum "no_quorum",
    /// A client has raised an alarm, which rejects writes.
    Alarm "alarm",
    /// A standby has replaced this primary by force.
    PrimaryDeposed "primary_deposed",
    /// This primary rejects writes for the promotion of a standby.
    PrimaryDemoted "primary_demoted",
    /// The source's history does not continue this follower's copy.
    FollowerDiverged "follower_diverged",
    /// This cluster has stopped following its source.
    FollowerStopped "follower_stopped",
    /// Requests through some nodes fail, and no other problem explains that.
    RequestsFailing "requests_failing",
    /// A node's disk is below its reserve of free space.
    DiskFull "disk_full",
    /// A node has found corrupt data in its store.
    Corruption "corruption",
    /// A replica has committed writes that its leader lacks.
    WritesLost "writes_lost",
    /// The replicas of a group store different data, and none was quarantined.
    ReplicasDiffer "replicas_differ",
    /// A node does not report.
    NodeSilent "node_silent",
    /// A node is shutting down.
    NodeStopping "node_stopping",
    /// A node reports, but leaders cannot reach its replicas.
    NodeUnreachable "node_unreachable",
    /// A node's disk hangs or is very slow, or one of its replicas hangs.
    NodeStalled "node_stalled",
    /// A node reaches another one only through a relay.
    LinkCut "link_cut",
    /// A node has started, and its replicas have not caught up yet.
    NodeCatchingUp "node_catching_up",
    /// A replica does not run.
    ReplicaStopped "replica_stopped",
    /// A replica lags far behind its leader, or is being rebuilt.
    ReplicaBehind "replica_behind",
    /// A group has fewer voters than the replication factor.
    ReplicasMissing "replicas_missing",
    /// A node's certificate for peers has expired, so it cannot open new links.
    CertificateExpired "certificate_expired",
    /// A node cannot write its audit log, so it refuses changes.
    AuditFailing "audit_failing",
    /// A client port of a node has reached its connection limit.
    ConnectionLimit "connection_limit",
    /// A group is close to an explicit limit on its idempotency records.
    IdempotencyLimit "idempotency_limit",
    /// The health checks of service instances lack evidence, or a node cannot probe instances that others can.
    ChecksImpaired "checks_impaired",
    /// Replication or a promotion fails or is far behind.
    FollowerStalled "follower_stalled",
    /// This follower has no complete copy of its source.
    FollowerCopying "follower_copying",
    /// The last scheduled backup failed.
    BackupFailing "backup_failing",
    /// A nearly full disk overrides the history holds.
    HoldsOverridden "holds_overridden",
    /// A restore or an import is running, or was interrupted.
    RestoreUnfinished "restore_unfinished",
    /// An accepted change of the cluster makes no progress.
    WorkBlocked "work_blocked",
    /// Nodes run different releases.
    MixedReleases "mixed_releases",
}

/// A problem and its remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthProblem {
    /// The severity.
    pub status: Status,
    /// The cause.
    pub kind: Kind,
    /// A description for operators.
    pub problem: String,
    /// The remedy.
    pub advice: String,
}

/// The requests that a group serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// None: the group has no quorum, or its leader cannot be reached.
    Unavailable,
    /// Reads only: no quorum has a working disk with enough space, or an alarm is active.
    ReadOnly,
    /// Reads and writes.
    ReadWrite,
}

impl HealthSummary {
    /// The summary on a node that reaches no placement leader.
    pub fn without_placement() -> HealthSummary {
        HealthSummary {
            kinds: vec![Kind::NoQuorum.name().to_owned()],
            unavailable: vec![GroupId::PLACEMENT.0],
            ..HealthSummary::default()
        }
    }

    /// The status of the cluster.
    pub fn status(&self) -> Status {
        let are_groups_impaired = !self.unavailable.is_empty() || !self.read_only.is_empty();
        let mut severe = [Kind::Alarm, Kind::RequestsFailing]
            .into_iter()
            .chain(Kind::OUTDATED);
        if are_groups_impaired || severe.any(|kind| self.has(kind)) {
            Status::Unavailable
        } else if self.kinds.is_empty() {
            Status::Healthy
        } else {
            Status::Degraded
        }
    }

    /// Whether the cluster has a problem of this kind.
    pub fn has(&self, kind: Kind) -> bool {
        self.kinds.iter().any(|name| name == kind.name())
    }

    /// The number of a map's groups that are unavailable, including the placement group.
    pub fn unavailable_in(&self, map: &ClusterMap) -> usize {
        let groups = map.groups().iter().chain([map.placement()]);
        groups
            .filter(|group| self.access(group.id) == Access::Unavailable)
            .count()
    }

    /// The requests that a data group serves. Every write needs the placement group for its revision.
    pub fn access(&self, group: GroupId) -> Access {
        let is_unavailable = |group: GroupId| self.unavailable.contains(&group.0);
        if is_unavailable(group) || is_unavailable(GroupId::PLACEMENT) {
            Access::Unavailable
        } else if self.read_only.contains(&group.0) || self.has(Kind::Alarm) {
            Access::ReadOnly
        } else {
            Access::ReadWrite
        }
    }
}

/// `node 3` or `nodes 1, 2`. Long lists are abbreviated.
pub(crate) fn listed(noun: &str, numbers: impl IntoIterator<Item = u32>) -> String {
    const SHOWN_MAX: usize = 10;
    let numbers: Vec<u32> = numbers.into_iter().collect();
    let shown: Vec<String> = numbers.iter().take(SHOWN_MAX).map(u32::to_string).collect();
    let plural = if numbers.len() == 1 { "" } else { "s" };
    let more = match numbers.len() - shown.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("{noun}{plural} {}{more}", shown.join(", "))
}
