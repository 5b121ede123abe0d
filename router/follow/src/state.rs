//! The state of follower mode, which the catalog stores. The encoding is permanent.
//!
//! ```text
//!  Primary ─▶ Copying ◀─▶ Following ◀─ Aborting         Primary ─▶ Demoting ─▶ Demoted ─▶ Following
//!                           │   ╰─▶ Promoting ─╯╮          │           ╰──────────┴─────▶ Opening
//!              Stopped ◀────┴─────▶ Forcing ─▶ Opening ─▶ Primary ─▶ Deposed
//! ```

use std::fmt;

use bytes::Bytes;
pub use caucus_accounts::Phase;
use caucus_accounts::{EventGap, Following};
pub(crate) use caucus_api::standby::{OTHER_SOURCE, RESTORED_SOURCE};
use prost::{Enumeration, Message};

use crate::{AccountDigests, DataLineage, PrimaryLayout, RivalStore, SkippedKeys};

/// The kind of store that a cluster follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum SourceKind {
    /// etcd 3.5 or later.
    Etcd = 0,
    /// Another Caucus cluster, whose standby this one is.
    Caucus = 1,
}

impl SourceKind {
    /// Returns the name in the API and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            SourceKind::Etcd => "etcd",
            SourceKind::Caucus => "caucus",
        }
    }
}

/// The address of a source, and the credentials for it. Empty fields are unset.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct SourceOptions {
    /// The [`SourceKind`].
    #[prost(enumeration = "SourceKind", tag = "1")]
    pub kind: i32,
    /// The client URLs, each with its scheme.
    #[prost(string, repeated, tag = "2")]
    pub endpoints: Vec<String>,
    /// The trusted CA certificates, in PEM format.
    #[prost(bytes = "bytes", tag = "3")]
    pub ca: Bytes,
    /// The client certificate, in PEM format.
    #[prost(bytes = "bytes", tag = "4")]
    pub certificate: Bytes,
    /// The certificate's private key, in PEM format.
    #[prost(bytes = "bytes", tag = "5")]
    pub key: Bytes,
    /// The user name.
    #[prost(string, tag = "6")]
    pub user: String,
    /// The user's password.
    #[prost(string, tag = "7")]
    pub password: String,
}

impl fmt::Debug for SourceOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.kind().name(), self.endpoints.join(","))
    }
}

/// One attempt of a follower to take over from its source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Ticket {
    /// The follower's cluster ID, as [`caucus_ring::ClusterId::short`] returns it.
    #[prost(fixed64, tag = "1")]
    pub follower: u64,
    /// The number of the follower's attempt, from 1.
    #[prost(uint64, tag = "2")]
    pub attempt: u64,
    /// The [`FollowState::promotions`] of the follower once it has taken over.
    #[prost(uint64, tag = "3")]
    pub promotions: u64,
    /// The last revision that a forced promotion has kept; 0 for a planned one.
    #[prost(uint64, tag = "4")]
    pub diverged_at: u64,
    /// The [`SourceHead::id`](crate::SourceHead::id) of the source.
    #[prost(string, tag = "5")]
    pub source_id: String,
    /// The follower's client addresses, as `host:port`, through which a former primary follows it.
    #[prost(string, repeated, tag = "6")]
    pub addresses: Vec<String>,
    /// The follower's lineage, which includes this promotion once it has taken over.
    #[prost(message, optional, tag = "7")]
    pub lineage: Option<DataLineage>,
    /// In the hand-over after a forced promotion: the follower's accounts.
    #[prost(message, optional, tag = "60")]
    pub accounts: Option<AccountDigests>,
}

impl Ticket {
    /// Whether both tickets stand for the same attempt.
    pub fn is(&self, other: &Ticket) -> bool {
        (self.follower, self.attempt) == (other.follower, other.attempt)
    }
}

/// The state of follower mode in one cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FollowState {
    /// The [`Phase`].
    #[prost(enumeration = "Phase", tag = "1")]
    pub phase: i32,
    /// The followed store. A new primary keeps it until the store has learned of the promotion.
    #[prost(message, optional, tag = "2")]
    pub source: Option<SourceOptions>,
    /// The identity of the source's history; empty until the first contact.
    #[prost(string, tag = "3")]
    pub source_id: String,
    /// Whether the keys are a state that the source had.
    #[prost(bool, tag = "4")]
    pub is_complete: bool,
    /// The number of promotions in the history of the data.
    #[prost(uint64, tag = "5")]
    pub promotions: u64,
    /// The number of this cluster's last attempt to take over.
    #[prost(uint64, tag = "6")]
    pub attempt: u64,
    /// Whether that attempt proceeds although clients are connected to the source.
    #[prost(bool, tag = "7")]
    pub ignores_clients: bool,
    /// The reason why that attempt was aborted.
    #[prost(string, tag = "8")]
    pub abort_reason: String,
    /// The current problem of the driver, or the reason why following has stopped.
    #[prost(string, tag = "9")]
    pub problem: String,
    /// The Unix time in milliseconds since which the driver has had problems.
    #[prost(uint64, tag = "10")]
    pub problem_since_ms: u64,
    /// The keys of the source that this cluster cannot store.
    #[prost(message, required, tag = "11")]
    pub skipped: SkippedKeys,
    /// The number of nodes that group recoveries had fenced when the copy began. A later recovery may lose changes.
    #[prost(uint64, tag = "12")]
    pub lost_nodes: u64,
    /// After a forced promotion, on both sides: the last revision that the two histories share.
    #[prost(uint64, tag = "13")]
    pub diverged_at: u64,
    /// The revision above which a forced promotion continues.
    #[prost(uint64, tag = "14")]
    pub skips_to: u64,
    /// The standby's attempt that has demoted or deposed this cluster.
    #[prost(message, optional, tag = "15")]
    pub successor: Option<Ticket>,
    /// The last attempts that standbys have withdrawn, whose delayed requests must not demote this cluster.
    #[prost(message, repeated, tag = "16")]
    pub withdrawn: Vec<Ticket>,
    /// The node of the last driver.
    #[prost(uint32, tag = "17")]
    pub driver_node: u32,
    /// Set until the driver has found a former primary empty. Clients could write until its oracle had stopped.
    #[prost(bool, tag = "18")]
    pub may_have_keys: bool,
    /// The [`Ticket::follower`] of the last standby that has replaced this cluster.
    #[prost(fixed64, tag = "19")]
    pub replaced_by: u64,
    /// The last known layout of a standby's primary, until this cluster has adopted it after a promotion.
    #[prost(message, optional, tag = "20")]
    pub layout: Option<PrimaryLayout>,
    /// The lineage as of the last promotion or contact with the source. Release 0.4.0 has stored neither
    /// this field nor the later ones.
    #[prost(message, optional, tag = "21")]
    pub lineage: Option<DataLineage>,
    /// This cluster's generation (deploy/caucus/protocols/backup-chains.md) when it stored that lineage. Another generation is a further fork.
    #[prost(uint64, tag = "22")]
    pub lineage_generation: u64,
    /// The stored result of [`divergence`](Self::divergence).
    #[prost(string, tag = "23")]
    pub divergence_reason: String,
    /// The highest known revision of another branch of the lineage, which a forced promotion must exceed.
    #[prost(uint64, tag = "24")]
    pub rival_revision: u64,
    /// The stores that get a hand-over after `source` once this cluster is a primary, newest first.
    #[prost(message, repeated, tag = "25")]
    pub rivals: Vec<RivalStore>,
    /// Whether a detach is making or has made this cluster a primary. Any other role ends that.
    #[prost(bool, tag = "26")]
    pub is_detached: bool,
    /// The number of times that a password or a private key has left the state. Nodes decode it by its tag.
    #[prost(uint64, tag = "30")]
    pub retired_secrets: u64,
    /// The changes of skipped keys, oldest first. The access layer decodes this field and the phase by their tags.
    #[prost(message, repeated, tag = "40")]
    pub gaps: Vec<EventGap>,
    /// During a copy that replaces an earlier one: the `source_id` whose accounts are in force.
    #[prost(string, tag = "41")]
    pub previous_source_id: String,
    /// The parts of the source's accounts that this cluster cannot store, each with the reason.
    #[prost(string, repeated, tag = "61")]
    pub omissions: Vec<String>,
    /// The last attempt that has begun to fence the source.
    #[prost(uint64, tag = "62")]
    pub fenced_attempt: u64,
    /// Whether the last attempt has certainly not begun that. One that release 0.4.0 has started leaves no record.
    #[prost(bool, tag = "63")]
    pub precedes_fence: bool,
    /// Whether the source is a standby whose lineage the driver has yet to adopt. The frontier stems from another source.
    #[prost(bool, tag = "64")]
    pub has_new_source: bool,
    /// A Unix time in milliseconds at which the source had no change that the copy lacks, or 0.
    #[prost(uint64, tag = "57")]
    pub current_at_ms: u64,
    /// The idempotency records that the driver of the running promotion has copied.
    #[prost(uint64, tag = "65")]
    pub copied_requests: u64,
}

impl FollowState {
    /// Returns the kind of the source, if there is one.
    pub fn source_kind(&self) -> Option<SourceKind> {
        self.source.as_ref().map(SourceOptions::kind)
    }

    /// Whether a [`SourceHead::id`](crate::SourceHead::id) is that of the source. Until its first contact, a former primary
    /// knows only the cluster ID of its successor, with which the ID of a Caucus source starts.
    pub(crate) fn has_source_id(&self, id: &str) -> bool {
        match self.source_id.is_empty() {
            true => id.starts_with(&format!("{:016x}", self.replaced_by)),
            false => self.source_id == id,
        }
    }

    /// Returns the reason why the source's history does not continue this copy. It stays until an operator discards the
    /// copy, makes the cluster a primary, or names a source that does continue it.
    pub fn divergence(&self) -> Option<&str> {
        if !self.divergence_reason.is_empty() {
            return Some(&self.divergence_reason);
        }
        // Release 0.4.0 has recorded a divergence only in the reason for a stop or an abort.
        let is_aborting = self.phase() == Phase::Aborting;
        let reason = match is_aborting {
            true => self.abort_reason.as_str(),
            false => self.problem.as_str(),
        };
        let is_reason = reason.starts_with(OTHER_SOURCE) || reason.starts_with(RESTORED_SOURCE);
        (is_reason && (is_aborting || self.phase() == Phase::Stopped)).then_some(reason)
    }

    /// Stops following because of a divergence. A promotion lifts its fence first.
    pub(crate) fn diverge(&mut self, reason: &str, now_ms: u64) {
        reason.clone_into(&mut self.divergence_reason);
        if matches!(self.phase(), Phase::Promoting | Phase::Aborting) {
            self.enter(Phase::Aborting);
            reason.clone_into(&mut self.abort_reason);
        } else {
            self.enter(Phase::Stopped);
            self.set_problem(reason.to_owned(), now_ms);
        }
    }

    /// Leaves the phase Aborting after the fence is lifted.
    pub(crate) fn end_abort(&mut self, now_ms: u64) {
        let divergence = self.divergence().map(str::to_owned);
        self.enter(Phase::Following);
        if let Some(reason) = divergence {
            self.diverge(&reason, now_ms);
        }
    }

    /// Whether the cluster copies the source that it has followed until then. It can therefore authorize requests to it.
    pub fn copies_again(&self) -> bool {
        let is_same = !self.source_id.is_empty() && self.source_id == self.previous_source_id;
        self.phase() == Phase::Copying && is_same
    }

    /// Whether the driver has anything to do.
    pub(crate) fn needs_driver(&self) -> bool {
        self.phase() != Phase::Primary || self.source.is_some() || self.layout.is_some()
    }

    /// Whether the driver's work is the same in both states.
    pub(crate) fn has_task_of(&self, other: &FollowState) -> bool {
        (self.phase, self.attempt, &self.source, &self.successor)
            == (other.phase, other.attempt, &other.source, &other.successor)
            && self.needs_driver() == other.needs_driver()
    }

    /// Changes the phase, which ends the problem of the previous one.
    pub(crate) fn enter(&mut self, phase: Phase) {
        let keeps_accounts = self.phase() == Phase::Following || self.copies_again();
        self.previous_source_id = match phase == Phase::Copying && keeps_accounts {
            true => self.source_id.clone(),
            false => String::new(),
        };
        // The comparison after a recovery only hides the keys, so an operator can still keep them.
        self.is_complete |= self.phase() == Phase::Following && phase == Phase::Stopped;
        self.set_phase(phase);
        self.copied_requests = 0;
        self.set_problem(String::new(), 0);
        self.is_complete &= phase != Phase::Copying;
        self.is_detached &= phase.accepts_writes();
        if phase == Phase::Copying {
            self.rivals.clear();
        }
        if phase == Phase::Copying || phase.accepts_writes() {
            self.current_at_ms = 0;
        }
        if phase.accepts_writes() {
            self.omissions.clear();
            self.divergence_reason.clear();
        }
    }

    /// Makes a cluster a primary again, before it has deleted or copied anything.
    pub(crate) fn cancel_start(&mut self, reason: impl ToString) {
        self.enter(Phase::Opening);
        (self.source, self.may_have_keys) = (None, false);
        self.abort_reason = reason.to_string();
    }

    /// Records a problem, or its end if it is empty.
    pub(crate) fn set_problem(&mut self, problem: String, now_ms: u64) {
        self.problem_since_ms = match (problem.is_empty(), self.problem.is_empty()) {
            (true, _) => 0,
            (false, true) => now_ms,
            (false, false) => self.problem_since_ms,
        };
        self.problem = problem;
    }

    /// Returns the catalog's record for this state, as the successor of `previous`.
    pub(crate) fn record(&self, previous: &Following) -> Following {
        let is_active = !self.phase().accepts_writes();
        // Clients of etcd's API expect linearizable reads, whereas those of a standby know that it lags.
        let is_abandoned =
            !self.phase().replicates() && self.source_kind() == Some(SourceKind::Etcd);
        // Until a forced promotion has compacted, the skipped revisions would pass for those of the source.
        let is_forcing = self.phase() == Phase::Forcing;
        Following {
            serial: previous.serial + 1,
            driver: previous.driver,
            is_active,
            hides_data: is_active && (!self.is_complete || is_abandoned || is_forcing),
            refusal: self.refusal(),
            switched_at: previous.switched_at,
            state: self.encode_to_vec().into(),
        }
    }

    /// Returns the message for the requests that the cluster rejects.
    pub(crate) fn refusal(&self) -> String {
        let source = self.source.clone().unwrap_or_default();
        let urls = source.endpoints.join(",");
        let successor = self.successor.as_ref().map(|it| it.addresses.join(","));
        let successor = successor.unwrap_or_default();
        match (self.phase(), source.kind()) {
            (Phase::Primary | Phase::Opening, _) => String::new(),
            (Phase::Copying, _) => format!("this cluster is still copying the store at {urls}"),
            (Phase::Forcing, _) => "this cluster is being promoted".to_owned(),
            (Phase::Demoting | Phase::Demoted, _) => {
                format!("this cluster is handing over to the new primary at {successor}")
            }
            (Phase::Deposed, _) => format!("the cluster at {successor} has replaced this primary"),
            (Phase::Stopped, _) => {
                format!("this cluster has stopped following the store at {urls}")
            }
            (Phase::Following | Phase::Promoting | Phase::Aborting, SourceKind::Etcd) => format!(
                "this cluster follows etcd at {urls}, and forwards only the key and lease requests of etcd's API"
            ),
            (Phase::Following | Phase::Promoting | Phase::Aborting, SourceKind::Caucus) => {
                format!("this cluster is a standby: send writes to the primary at {urls}")
            }
        }
    }
}
