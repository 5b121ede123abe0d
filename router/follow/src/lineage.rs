//! The lineage of a cluster's data, and the decisions that compare two lineages (router/protocols/follower-mode.md; model `timelines`). Pure.

mod rivals;
mod succession;
#[cfg(test)]
mod tests;

use caucus_api::backup::SavedLineage;
use caucus_api::forks::{REVISIONS_SKIPPED, revision_after_fork};
use caucus_api::source::SOURCE_REVISION_MAX;
use caucus_api::standby::{PrimaryHead, STALE_SOURCE};
use caucus_lineage::{FORKS_MAX, Fork, ForkKind, Lineage};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

pub use self::rivals::RivalStore;
pub(crate) use self::succession::Succession;
use crate::state::{OTHER_SOURCE, RESTORED_SOURCE};
use crate::{FollowState, Phase, SourceHead, SourceKind};

/// The origin, promotions, restores and recoveries of a cluster's data. A standby has the lineage of its source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DataLineage {
    /// The forks.
    #[prost(message, required, tag = "1")]
    pub forks: Lineage,
    /// The revision above which the last forced promotion continued, or 0. It orders two primaries.
    #[prost(uint64, tag = "2")]
    pub forced_to: u64,
}

impl DataLineage {
    /// Adds a fork. Its ID is a hash of the cluster's random ID, so that all nodes derive the same one.
    fn fork(&mut self, cluster: u64, number: u64, kind: ForkKind, revision: u64) {
        let parent = self.forks.forks().last().map_or(0, |it| it.id);
        let parts = [parent, cluster, number, kind as u64, revision].map(u64::to_le_bytes);
        let id = xxh3_64(parts.as_flattened());
        self.forks = self.forks.forked(id, kind, revision);
    }

    /// Whether the lineage of another cluster is within the limits.
    fn is_valid(&self) -> bool {
        (1..=FORKS_MAX).contains(&self.forks.forks().len()) && self.forced_to <= SOURCE_REVISION_MAX
    }
}

/// What a cluster reports to its standbys about its place in the lineage. The default describes a primary without a lineage.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SourceStanding {
    /// `None` if the cluster follows a store whose lineage it does not know, such as etcd.
    #[prost(message, optional, tag = "1")]
    pub lineage: Option<DataLineage>,
    /// The [`Phase`].
    #[prost(enumeration = "Phase", tag = "2")]
    pub phase: i32,
    /// See [`FollowState::rival_revision`].
    #[prost(uint64, tag = "3")]
    pub rival_revision: u64,
    /// Whether the cluster follows a store, and has a problem with that.
    #[prost(bool, tag = "4")]
    pub is_cut_off: bool,
}

impl SourceStanding {
    /// Decodes the standing in a head, or returns `None` if it is malformed.
    pub(crate) fn of(head: &PrimaryHead) -> Option<SourceStanding> {
        let standing = SourceStanding::decode(&head.standing[..]).ok()?;
        let is_valid = standing.lineage.as_ref().is_none_or(DataLineage::is_valid);
        (is_valid && standing.rival_revision <= SOURCE_REVISION_MAX).then_some(standing)
    }

    /// Returns the problem of a follower for which the source's revision is not the primary's.
    pub fn staleness(&self) -> Option<String> {
        let cause = if self.phase() == Phase::Deposed {
            "it is deposed: follow the new primary with `--discard`"
        } else if self.phase() == Phase::Stopped {
            "it has stopped following: see `caucus follow status` there"
        } else if self.phase() == Phase::Demoted {
            "a promotion or an alarm has fenced it, and another cluster may have taken over"
        } else if self.is_cut_off {
            "it is cut off from the primary or far behind: see `caucus follow status` there"
        } else {
            return None;
        };
        Some(format!("{STALE_SOURCE}, because {cause}"))
    }
}

/// A cluster's [`Ticket::follower`](crate::Ticket::follower), and its current generation (deploy/caucus/protocols/backup-chains.md).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnHistory {
    pub(crate) cluster: u64,
    pub(crate) generation: u64,
}

impl FollowState {
    /// Returns the stored lineage. A cluster without one that follows no store is the origin of its data.
    pub(crate) fn recorded_lineage(&self, cluster: u64) -> Option<DataLineage> {
        let follows = self.source.is_some() && !self.phase().accepts_writes();
        if self.lineage.is_some() || follows {
            return self.lineage.clone();
        }
        let mut origin = DataLineage {
            forks: Lineage::default(),
            forced_to: self.skips_to,
        };
        origin.fork(cluster, 0, ForkKind::Origin, 0);
        Some(origin)
    }

    /// Returns the lineage with a fork for the restores and recoveries since it was stored. That fork shares no revision:
    /// a restore assigns new revisions, and a recovery may lose any write.
    pub(crate) fn current_lineage(&self, own: OwnHistory) -> Option<DataLineage> {
        let mut lineage = self.recorded_lineage(own.cluster)?;
        if own.generation != self.lineage_generation {
            let kind = match own.generation >> 32 == self.lineage_generation >> 32 {
                true => ForkKind::Restore,
                false => ForkKind::Recovery,
            };
            lineage.fork(own.cluster, own.generation, kind, 0);
        }
        Some(lineage)
    }

    /// Records the fork of a cluster that is about to assign its own revisions.
    pub(crate) fn record_promotion(&mut self, own: OwnHistory, frontier: u64) {
        let mut lineage = self.current_lineage(own).unwrap_or_default();
        let (kind, revision) = match self.phase() == Phase::Promoting {
            true => (ForkKind::Promotion, frontier),
            false => (ForkKind::ForcedPromotion, self.diverged_at),
        };
        lineage.fork(own.cluster, self.attempt, kind, revision);
        lineage.forced_to = lineage.forced_to.max(self.skips_to);
        (self.lineage, self.lineage_generation) = (Some(lineage), own.generation);
    }

    /// Makes a detached cluster a new origin, so that no primary of its former lineage yields to it.
    pub(crate) fn leave_lineage(&mut self, own: OwnHistory) {
        let lineage = self.lineage.get_or_insert_default();
        lineage.forks = Lineage::default();
        lineage.fork(own.cluster, self.attempt, ForkKind::Origin, 0);
        self.lineage_generation = own.generation;
        self.rivals.clear();
    }

    /// Makes a new cluster a branch of the lineage whose backup it restores. A malformed lineage counts as none.
    pub(crate) fn join_lineage(&mut self, saved: &SavedLineage, own: OwnHistory) {
        if self.lineage.is_some() || self.needs_driver() || saved.cluster == own.cluster {
            return;
        }
        let lineage = match &saved.forks {
            Some(forks) => DataLineage::decode(forks.clone()).ok(),
            None => FollowState::default().recorded_lineage(saved.cluster),
        };
        if let Some(mut lineage) = lineage.filter(DataLineage::is_valid) {
            lineage.fork(own.cluster, own.generation, ForkKind::Restore, 0);
            (self.lineage, self.lineage_generation) = (Some(lineage), own.generation);
        }
    }

    /// Returns the highest revision that any branch of the lineage is known to have reached.
    pub(crate) fn highest_revision(&self, frontier: u64) -> u64 {
        let forced_to = self.lineage.as_ref().map_or(0, |it| it.forced_to);
        frontier.max(self.rival_revision).max(forced_to)
    }

    /// Returns the revision above which a forced promotion continues.
    pub(crate) fn forced_revision(&self, frontier: u64, now_ms: u64) -> u64 {
        let revision = revision_after_fork(self.highest_revision(frontier), now_ms);
        // Only a full skip distinguishes the replaced etcd from one that is restored from this cluster.
        match self.source_kind() == Some(SourceKind::Etcd) {
            true => revision.max(frontier.saturating_add(REVISIONS_SKIPPED)),
            false => revision,
        }
    }

    /// Returns the highest frontier that a store's history continues, or `None` unless the lineages share a fork.
    fn shared_with(&self, head: &SourceHead) -> Option<u64> {
        let (own, source) = (self.lineage.as_ref()?, head.standing.lineage.as_ref()?);
        let [own, source] = own.forks.branches(&source.forks)?;
        // A planned promotion ends the previous history, so a frontier beyond it is already on the new one.
        let is_abrupt = |fork: &&Fork| fork.kind() != ForkKind::Promotion;
        let forks = own.iter().chain(source.iter().filter(is_abrupt));
        Some(forks.map(|it| it.revision).min().unwrap_or(u64::MAX))
    }

    /// Whether a new source has yet to receive the changes that this copy has from its previous one.
    pub(crate) fn awaits_source(&self, head: &SourceHead, frontier: u64) -> bool {
        self.has_new_source && self.has_source_id(&head.id) && head.revision < frontier
    }

    /// Returns the reason why the source does not continue this copy, which had `frontier` before `head` was read.
    pub(crate) fn find_divergence(&self, head: &SourceHead, frontier: u64) -> Option<String> {
        if !self.has_source_id(&head.id) {
            let (id, expected) = (&head.id, self.known_source_id());
            return Some(format!(
                "{OTHER_SOURCE}: its ID is {id}, and was {expected}"
            ));
        }
        if head.revision < frontier {
            return Some(format!(
                "{RESTORED_SOURCE}: it is at revision {}, and this cluster at {frontier}",
                head.revision
            ));
        }
        let shared = self.shared_with(head)?;
        (self.is_complete && shared < frontier).then(|| {
            format!("the source's history has forked after revision {shared}, and this cluster is at {frontier}")
        })
    }

    /// Accepts another cluster as the source of this copy, if its lineage continues the copy.
    pub(crate) fn accept_relative(&mut self, head: &SourceHead, frontier: u64) {
        self.has_new_source |= !self.has_source_id(&head.id) && head.standing.phase().replicates();
        // A source that went back without a fork may have passed its lineage on.
        let divergence = self.divergence().unwrap_or_default();
        if matches!(self.phase(), Phase::Following | Phase::Stopped)
            && !self.has_source_id(&head.id)
            && !divergence.starts_with(RESTORED_SOURCE)
            && self.shared_with(head).is_some_and(|it| frontier <= it)
        {
            self.source_id.clone_from(&head.id);
            self.divergence_reason.clear();
        }
    }

    /// Takes the identity and the lineage of a source that continues this copy.
    pub(crate) fn adopt_lineage(&mut self, head: &SourceHead, own: OwnHistory) {
        self.has_new_source = false;
        (self.source_id, self.promotions) = (head.id.clone(), head.promotions);
        (self.lineage, self.lineage_generation) = (head.standing.lineage.clone(), own.generation);
        self.rival_revision = self.rival_revision.max(head.standing.rival_revision);
    }
}
