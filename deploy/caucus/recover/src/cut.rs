//! Finds the revision at which no cross-group transaction is half applied.
//!
//! The lowest revision of all replicas would be safe, but an idle group would then discard all later writes of the
//! others. The cut is therefore just below the first transaction that one replica has and another provably lacks.

use std::collections::{BTreeMap, BTreeSet};

use caucus_api::shard::CrossGroupCommit;
use caucus_engine::Error;
use caucus_planted as planted;
use caucus_ring::{ClusterMap, GroupId, Vnode};
use caucus_state::VnodeHolding;

use crate::ownership::{KeySources, VnodePiece};
use crate::replay::ReplayedGroup;

/// A committed transaction that a surviving replica lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartialTxn {
    pub(crate) revision: u64,
    /// A group that lacks the transaction.
    pub(crate) group: u32,
}

impl ReplayedGroup {
    /// Returns the revision through which this replica alone proves that it has every change of its group.
    pub(crate) fn resolved(&self) -> u64 {
        let floors = self.undecided().map(|txn| txn.floor);
        let resolved = floors.fold(self.committed_highest, u64::min);
        resolved.max(self.compacted)
    }

    /// Returns the revisions of this coordinator's decisions that may never have been committed.
    fn unconfirmed_decisions(&self) -> BTreeSet<u64> {
        let all = self.published.prepared().all();
        let revisions = all.iter().map(|txn| txn.revision);
        revisions
            .filter(|revision| self.later_commits.contains(revision))
            .collect()
    }
}

/// Returns the revision through which all replicas are complete.
fn common_revision(groups: &BTreeMap<u32, ReplayedGroup>) -> u64 {
    groups
        .values()
        .map(ReplayedGroup::resolved)
        .min()
        .unwrap_or(0)
}

/// Commits the prepared transactions that another group has committed. The others count as aborted.
pub(crate) fn complete_transactions(
    groups: &mut BTreeMap<u32, ReplayedGroup>,
) -> Result<(), Error> {
    if groups
        .values()
        .all(|group| group.undecided().next().is_none())
    {
        return Ok(());
    }
    let mut due = BTreeMap::new();
    let after = common_revision(groups);
    for holder in groups.values() {
        holder.commits(after, &mut |commit, _| {
            for id in &commit.groups {
                if groups
                    .get(id)
                    .is_some_and(|group| group.can_complete(commit))
                {
                    due.insert((commit.revision, *id), commit.clone());
                }
            }
        })?;
    }
    for ((_, id), commit) in due {
        let group = groups.get_mut(&id).expect("the group was found above");
        group.complete(commit)?;
    }
    Ok(())
}

/// Compares the transactions of each replica with the other replicas.
pub(crate) struct TxnAudit<'a> {
    pub(crate) groups: &'a BTreeMap<u32, ReplayedGroup>,
    pub(crate) sources: &'a KeySources,
    pub(crate) map: Option<&'a ClusterMap>,
    /// Whether the operator has accepted the loss of a group.
    pub(crate) is_given_up: &'a dyn Fn(u32) -> bool,
}

impl TxnAudit<'_> {
    /// Returns the earliest transaction that some replica lacks.
    pub(crate) fn first_partial(&self) -> Result<Option<PartialTxn>, Error> {
        let unconfirmed: BTreeMap<u32, BTreeSet<u64>> = (self.groups.iter())
            .map(|(id, group)| (*id, group.unconfirmed_decisions()))
            .collect();
        let mut doubted: BTreeSet<u64> = unconfirmed.values().flatten().copied().collect();
        let (mut first, mut if_doubted) = (None::<PartialTxn>, BTreeSet::new());
        let after = common_revision(self.groups);
        for (id, holder) in self.groups {
            holder.commits(after, &mut |commit, keys| {
                let revision = commit.revision;
                if revision <= after {
                    return;
                }
                let partial = |is_committed| {
                    let group = self.lacking(*id, (commit, is_committed), keys)?;
                    Some(PartialTxn { revision, group })
                };
                first = first.into_iter().chain(partial(true)).min();
                if holder.completed.contains(&revision) {
                    return;
                }
                match unconfirmed[id].contains(&revision) {
                    true => if_doubted.extend(partial(false)),
                    // A participant learns only of committed decisions.
                    false => _ = doubted.remove(&revision),
                }
            })?;
        }
        if_doubted.retain(|partial| doubted.contains(&partial.revision));
        let first = first.into_iter().chain(if_doubted).min();
        Ok(first.filter(|_| !planted::is(planted::HALF_TRANSACTION_RECOVERED)))
    }

    /// Returns a group whose recovered data lacks a transaction of `holder`.
    fn lacking(
        &self,
        holder: u32,
        (commit, is_committed): (&CrossGroupCommit, bool),
        keys: &[(Vnode, &[u8])],
    ) -> Option<u32> {
        // A holder that has received the record in a move may still be waiting for the outcome of its own part.
        let is_waiting = self.groups[&holder].is_undecided(commit.attempt);
        let participants = commit.groups.iter().copied();
        let mut others = participants.filter(|id| *id != holder || is_waiting);
        let participant = others.find(|id| match self.groups.get(id) {
            Some(group) => !has_part(group, commit, is_committed),
            None => !(self.is_given_up)(*id) && !self.has_moved_on(*id, commit.revision),
        });
        // The holder's own part is lost if its keys are read from an earlier owner.
        let mut sources = (keys.iter()).filter_map(|(vnode, key)| self.sources.of(*vnode, key));
        let may_have_taken = |number| number <= self.groups[&holder].published.view().taken;
        let outdated = sources.find(|source| {
            source.0 != holder && !self.is_later_owner(*source, commit.revision, may_have_taken)
        });
        participant.or(outdated.map(|(id, _)| id))
    }

    /// Whether a source received a key, with its history, after another group changed it at a revision.
    /// `may_have_taken` tells whether that other group may have received the key in a move.
    fn is_later_owner(
        &self,
        (id, holding): (u32, VnodeHolding),
        revision: u64,
        may_have_taken: impl Fn(u64) -> bool,
    ) -> bool {
        let has_passed = revision <= self.groups[&id].highest;
        match holding {
            VnodeHolding::Arrived { .. } => true,
            VnodeHolding::Owned => has_passed,
            // An earlier owner keeps applying writes to its other keys.
            VnodeHolding::Frozen(number) => has_passed && !may_have_taken(number),
            VnodeHolding::Left(_) | VnodeHolding::Nothing => false,
        }
    }

    /// Whether the data of a group without a replica has moved to surviving replicas since a revision.
    fn has_moved_on(&self, group: u32, revision: u64) -> bool {
        let (Some(map), group) = (self.map, GroupId(group)) else {
            return false;
        };
        let was_owner = map.is_gone(group)
            || map.pending().emptying.contains(&group)
            || map.owners().contains(&group)
            || map.splits().has_ranges_in(group);
        let moves = &map.pending().moves;
        let may_have_taken = |number| moves.get(&number).is_none_or(|one| one.to == group);
        let is_current = |piece: &VnodePiece| {
            piece.source.is_none_or(|source| {
                Some(source.0) == piece.owner
                    || self.is_later_owner(source, revision, may_have_taken)
            })
        };
        was_owner && self.sources.pieces().iter().all(is_current)
    }
}

/// Whether a participant has applied its part of a transaction.
///
/// The commit revision is granted after every Prepare is applied. A replica that has passed that revision in the
/// committed part of its log therefore has the Prepare, and has committed it unless it is still undecided. That argument
/// fails for a decision that was never committed, because the participant may have aborted.
fn has_part(group: &ReplayedGroup, commit: &CrossGroupCommit, is_committed: bool) -> bool {
    let revision = commit.revision;
    if group.later_commits.contains(&revision) || group.completed.contains(&revision) {
        return true;
    }
    let passed = group.committed_highest.max(group.compacted);
    is_committed && revision <= passed && !group.is_undecided(commit.attempt)
}
