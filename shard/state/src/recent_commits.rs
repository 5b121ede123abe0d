//! The latest cross-group transactions that a replica has committed, kept in memory for a group recovery
//! (router/protocols/group-recovery.md). They show which transactions a recovered group lacks, and complete those of which it has only the Prepare.
//!
//! Each partner group has its own queue. The queue of a group without a quorum therefore keeps its content, however long
//! the other groups continue.

use std::collections::{BTreeMap, VecDeque};
use std::sync::MutexGuard;

use caucus_api::recovery::PartnerCommits;
use caucus_api::shard::{Prepare, TxnStatus};
use caucus_sync::Mutex;
use smallvec::SmallVec;

/// The number of commits that all queues share.
const COMMITS_MAX: usize = 4096;
/// The capacity of a queue, however many partners there are.
const PARTNER_COMMITS_MIN: usize = 16;

/// The recent commits of one replica.
#[derive(Debug, Default)]
pub struct RecentCommits(Mutex<CommitQueues>);

#[derive(Debug, Default)]
struct CommitQueues {
    /// The highest revision when the state was loaded.
    known_above: u64,
    partners: BTreeMap<u32, CommitQueue>,
}

#[derive(Debug, Default)]
struct CommitQueue {
    /// The highest revision that was evicted.
    evicted: u64,
    /// The attempt, the revision and the path of each commit.
    commits: VecDeque<(u64, u64, SmallVec<bool, 8>)>,
}

impl RecentCommits {
    fn lock(&self) -> MutexGuard<'_, CommitQueues> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Records that the commits up to `highest` were applied without passing through these queues.
    pub(crate) fn skip_to(&self, highest: u64) {
        self.lock().known_above = highest;
    }

    /// Records a commit of `own_group`.
    pub(crate) fn note(&self, own_group: u32, prepare: &Prepare, revision: u64, path: &[bool]) {
        let mut queues = self.lock();
        let capacity = (COMMITS_MAX / queues.partners.len().max(1)).max(PARTNER_COMMITS_MIN);
        for partner in prepare.participants.iter().filter(|p| p.group != own_group) {
            let queue = queues.partners.entry(partner.group).or_default();
            while queue.commits.len() >= capacity
                && let Some((_, evicted, _)) = queue.commits.pop_front()
            {
                queue.evicted = queue.evicted.max(evicted);
            }
            let commit = (prepare.attempt, revision, SmallVec::from(path));
            queue.commits.push_back(commit);
        }
    }

    /// Returns the decision of an attempt that has committed recently.
    pub fn status(&self, attempt: u64) -> Option<TxnStatus> {
        let queues = self.lock();
        let mut commits = queues.partners.values().flat_map(|queue| &queue.commits);
        let (_, revision, path) = commits.find(|(known, ..)| *known == attempt)?;
        Some(TxnStatus {
            revision: *revision,
            path: path.to_vec(),
            aborted: false,
        })
    }

    /// Returns the revision at which the records begin, and the commits of each partner.
    pub fn survey(&self) -> (u64, Vec<PartnerCommits>) {
        let queues = self.lock();
        let partners = queues.partners.iter().map(|(group, queue)| PartnerCommits {
            group: *group,
            known_above: queue.evicted.max(queues.known_above),
            commits: queue.commits.iter().map(|c| (c.0, c.1)).collect(),
        });
        (queues.known_above, partners.collect())
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Participant;

    use super::*;

    fn prepare(attempt: u64, partner: u32) -> Prepare {
        let participant = |group| Participant {
            group,
            ..Participant::default()
        };
        Prepare {
            attempt,
            participants: vec![participant(1), participant(partner)],
            ..Prepare::default()
        }
    }

    #[test]
    fn busy_partner_does_not_evict_the_commits_of_another() {
        let recent = RecentCommits::default();
        recent.skip_to(5);
        recent.note(1, &prepare(10, 2), 11, &[true]);
        for attempt in 100..10_000 {
            recent.note(1, &prepare(attempt, 3), attempt + 1, &[true]);
        }
        assert_eq!(recent.status(10).map(|status| status.revision), Some(11));
        assert_eq!(recent.status(100), None);
        let (_, partners) = recent.survey();
        assert_eq!((partners[0].known_above, partners[0].commits.len()), (5, 1));
        let oldest = partners[1].commits.values().min().unwrap();
        assert_eq!(partners[1].known_above + 1, *oldest);
        assert_eq!(partners[1].commits.len(), COMMITS_MAX / 2);
    }
}
