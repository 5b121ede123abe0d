//! The writes in a lock queue, arranged so that a lock handoff does not examine every waiter.
//!
//! Prepares that lock the same keys exclusively, and may always wait, share a *lane*. Only the first of them can proceed.
//! The end of a lease, like every other write, has a lane of its own.

use std::collections::VecDeque;

use caucus_state::WriteKeys;
use tokio::time::Instant;

use crate::write::job::{Step, WriteJob};

/// The waiting writes of one group.
#[derive(Default)]
pub(super) struct Waiters {
    /// No lane is empty.
    lanes: Vec<WaiterLane>,
    count: usize,
}

/// Writes that proceed one at a time, in order.
pub(super) struct WaiterLane(VecDeque<WriteJob>);

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the first write of each lane.
    pub(super) fn heads(&self) -> impl Iterator<Item = &WriteJob> {
        self.lanes.iter().map(WaiterLane::first)
    }

    /// Adds a write according to its `queue_place`.
    pub(super) fn insert(&mut self, job: WriteJob) {
        self.count += 1;
        let same = |lane: &&mut WaiterLane| share_a_lane(lane.first(), &job);
        let Some(WaiterLane(jobs)) = self.lanes.iter_mut().find(same) else {
            return self.lanes.push(WaiterLane(VecDeque::from([job])));
        };
        let at = jobs.partition_point(|other| other.queue_place <= job.queue_place);
        jobs.insert(at, job);
    }

    /// Visits each lane in the order of places, and removes its first write if `select` returns a value.
    pub(super) fn remove_first<T>(
        &mut self,
        mut select: impl FnMut(&mut WaiterLane) -> Option<T>,
    ) -> Vec<(WriteJob, T)> {
        self.lanes.sort_by_key(|lane| lane.first().queue_place);
        let mut removed = Vec::new();
        self.lanes.retain_mut(|lane| {
            removed.extend(select(lane).and_then(|it| Some((lane.0.pop_front()?, it))));
            !lane.0.is_empty()
        });
        self.count -= removed.len();
        removed
    }

    /// Removes the writes whose wait has timed out, and returns them with the time of the next timeout.
    pub(super) fn remove_expired(&mut self, now: Instant) -> (Vec<WriteJob>, Option<Instant>) {
        let expired = self.remove_matching(|job| job.wait_deadline() <= now);
        let remaining = self.lanes.iter().flat_map(|lane| &lane.0);
        (expired, remaining.map(WriteJob::wait_deadline).min())
    }

    /// Removes the matching writes from all lanes.
    pub(super) fn remove_matching(&mut self, matches: impl Fn(&WriteJob) -> bool) -> Vec<WriteJob> {
        let mut removed = Vec::new();
        self.lanes.retain_mut(|WaiterLane(jobs)| {
            if jobs.iter().any(&matches) {
                let mut all = Vec::from(std::mem::take(jobs));
                removed.extend(all.extract_if(.., |job| matches(job)));
                *jobs = all.into();
            }
            !jobs.is_empty()
        });
        self.count -= removed.len();
        removed
    }

    /// Removes all writes.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = WriteJob> + '_ {
        self.count = 0;
        self.lanes.drain(..).flat_map(|lane| lane.0)
    }
}

impl WaiterLane {
    pub(super) fn first(&self) -> &WriteJob {
        &self.0[0]
    }

    /// Moves a repeated Prepare of the lock's holder to the front. Its coordinator needs the vote to release the lock.
    pub(super) fn promote(&mut self, holder: u64) {
        let is_repeated = |job: &WriteJob| job.joined_attempt() == Some(holder);
        let at = self.0.iter().position(is_repeated);
        if let Some(job) = at.and_then(|at| self.0.remove(at)) {
            self.0.push_front(job);
        }
    }
}

fn share_a_lane(one: &WriteJob, other: &WriteJob) -> bool {
    let always_waits = |job: &WriteJob| {
        matches!(job.step, Some(Step::Join { priority: 0, .. }))
            && job.queue_place.is_none_or(|place| !place.ends_lease)
    };
    let (WriteKeys::Many(keys), WriteKeys::Many(others)) = (&one.keys, &other.keys) else {
        return false;
    };
    always_waits(one) && always_waits(other) && keys == others && keys.conflicts_with(others)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use caucus_state::txn::ReadWriteSet;

    use super::*;
    use crate::caller::Caller;
    use crate::write::job::QueuePlace;

    /// A Prepare whose attempt is its place in the queue.
    fn prepare(place: u64, key: &'static str, writes: bool, priority: u64) -> WriteJob {
        let mut set = ReadWriteSet::default();
        set.key(&Bytes::from_static(key.as_bytes()), writes);
        WriteJob {
            caller: Caller::here().0,
            keys: WriteKeys::Many(set),
            step: Some(Step::Join {
                attempt: place,
                priority,
                needs_revision: false,
            }),
            session: 0,
            sequence: None,
            is_liveness: false,
            term: None,
            encoded: Bytes::new(),
            revisions: 1,
            deadline: Instant::now() + Duration::from_secs(3600 * (1 + place % 2)),
            queue_place: Some(QueuePlace {
                number: place,
                since: Instant::now(),
                ends_lease: false,
            }),
            early_grant: None,
        }
    }

    /// Removes the first write of each lane, and returns their places.
    fn examined(waiters: &mut Waiters, holder: Option<u64>) -> Vec<u64> {
        let removed = waiters.remove_first(|lane| {
            holder.into_iter().for_each(|it| lane.promote(it));
            lane.first().queue_place
        });
        removed.into_iter().map(|(_, place)| place.number).collect()
    }

    #[test]
    fn handoff_examines_one_waiter_per_key() {
        let mut waiters = Waiters::default();
        for place in 0..1000 {
            waiters.insert(prepare(place, ["a", "b"][place as usize % 2], true, 0));
        }
        assert_eq!(examined(&mut waiters, None), [0, 1]);
        // A write that returns to the queue keeps its place.
        waiters.insert(prepare(1, "b", true, 0));
        assert_eq!(examined(&mut waiters, None), [1, 2]);
        assert_eq!(examined(&mut waiters, Some(501)), [501, 4]);
        assert_eq!(examined(&mut waiters, None), [3, 6]);
        assert_eq!(waiters.len(), 993);
        assert_eq!(waiters.drain().count(), 993);
    }

    #[test]
    fn readers_and_prepares_with_an_age_are_all_examined() {
        let mut waiters = Waiters::default();
        for place in 0..6 {
            let writes = place >= 3;
            waiters.insert(prepare(place, "a", writes, u64::from(writes)));
        }
        assert_eq!(examined(&mut waiters, None), [0, 1, 2, 3, 4, 5]);
        assert!(waiters.is_empty());
    }

    #[test]
    fn prepare_expires_while_its_coordinator_still_waits() {
        let mut waiters = Waiters::default();
        let job = prepare(0, "a", true, 0);
        let deadline = job.deadline;
        waiters.insert(job);
        let mut expired = |left_ms| {
            waiters
                .remove_expired(deadline - Duration::from_millis(left_ms))
                .0
        };
        assert_eq!((expired(251).len(), expired(250).len()), (0, 1));
    }

    #[test]
    fn writes_expire_anywhere_in_a_lane() {
        let mut waiters = Waiters::default();
        (0..4).for_each(|place| waiters.insert(prepare(place, "a", true, 0)));
        let now = Instant::now() + Duration::from_secs(3600);
        let (expired, next) = waiters.remove_expired(now);
        let places: Vec<_> = expired.iter().map(WriteJob::joined_attempt).collect();
        assert_eq!(places, [Some(0), Some(2)]);
        assert!(next.is_some_and(|next| next > now));
        assert_eq!((examined(&mut waiters, None), waiters.len()), (vec![1], 1));
    }
}
