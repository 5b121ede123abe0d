//! The progress that watches across the same groups share.
//!
//! The *frontier* of a group is the highest position of its follower. A task for each set of groups tracks the lowest of
//! their frontiers, and sends it to the mergers that wait for it. The task asks lagging groups for progress in *rounds*.
//! One round runs at a time, and the next one starts after the pacing interval, or as soon as a merger is running out of
//! credits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_sync::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::command::{Command, FrontierRequest};
use super::sender::{MergeSignal, WatchSender};

/// The number of waiting mergers below which closed ones are not dropped.
const PRUNED_MIN: usize = 64;

/// The followers of a set of groups.
pub(crate) type FollowerSet = BTreeMap<u32, mpsc::UnboundedSender<Command>>;

/// A merger's need for progress. Each one follows an event or a progress request, whose numbers are bounded.
pub(crate) struct ProgressDemand {
    /// The granted revision that a round should reach.
    pub(crate) target: u64,
    /// Whether that round should not wait for the pacing interval.
    pub(crate) is_urgent: bool,
    /// The merger's queue, which receives the frontier once it has reached this revision.
    pub(crate) waiter: Option<(u64, WatchSender)>,
}

/// The groups and the pacing interval of a task.
type FrontierId = (Vec<u32>, Duration);

type FrontierTasks = BTreeMap<FrontierId, mpsc::WeakUnboundedSender<ProgressDemand>>;

/// The running tasks. A task ends with its last merger.
#[derive(Clone, Default)]
pub(crate) struct SharedFrontiers(Arc<Mutex<FrontierTasks>>);

impl SharedFrontiers {
    /// Returns the channel of the task for a set of groups, spawning the task if necessary.
    pub(crate) fn of(
        &self,
        followers: FollowerSet,
        interval: Duration,
    ) -> mpsc::UnboundedSender<ProgressDemand> {
        let id = (Vec::from_iter(followers.keys().copied()), interval);
        let mut tasks = self.0.lock().expect("the mutex is not poisoned");
        if let Some(task) = tasks.get(&id).and_then(|task| task.upgrade()) {
            return task;
        }
        tasks.retain(|_, task| task.strong_count() > 0);
        let (sender, demands) = mpsc::unbounded_channel();
        tasks.insert(id, sender.downgrade());
        let frontier = SharedFrontier {
            frontiers: followers.keys().map(|group| (0, *group)).collect(),
            followers,
            waiters: BTreeMap::new(),
            arrivals: 0,
            prunes_at: PRUNED_MIN,
            target: 0,
            requested: 0,
            interval,
            next_round_at: Instant::now(),
        };
        tokio::spawn(frontier.run(demands));
        sender
    }
}

struct SharedFrontier {
    followers: FollowerSet,
    /// The last reported frontier of each group, with that group.
    frontiers: BTreeSet<(u64, u32)>,
    /// The waiting mergers, by revision and order of arrival.
    waiters: BTreeMap<(u64, u64), WatchSender>,
    arrivals: u64,
    prunes_at: usize,
    /// The highest revision that a merger needs, and the one that the last round has requested.
    target: u64,
    requested: u64,
    /// The minimum time between the starts of two rounds.
    interval: Duration,
    next_round_at: Instant,
}

impl SharedFrontier {
    async fn run(mut self, mut demands: mpsc::UnboundedReceiver<ProgressDemand>) {
        let (advances, mut advanced) = mpsc::unbounded_channel();
        loop {
            tokio::select! {
                biased;
                Some((group, from, to)) = advanced.recv() => {
                    self.frontiers.remove(&(from, group));
                    self.frontiers.insert((to, group));
                }
                demand = demands.recv() => match demand {
                    Some(demand) => self.take(demand),
                    None => return,
                },
                () = sleep_until(self.next_round_at), if self.needs_round() => {}
            }
            let lowest = self.lowest();
            while let Some(first) = self.waiters.first_entry().filter(|it| it.key().0 <= lowest) {
                first.remove().signal(MergeSignal::Frontier, lowest);
            }
            if !self.needs_round() || Instant::now() < self.next_round_at {
                continue;
            }
            (self.requested, self.next_round_at) = (self.target, Instant::now() + self.interval);
            for (known, group) in self.frontiers.range(..(self.target, 0)) {
                let request = FrontierRequest {
                    known: *known,
                    target: self.target,
                    advances: advances.clone(),
                };
                // A closed channel means that the router is shutting down.
                _ = self.followers[group].send(Command::Advance(request));
            }
        }
    }

    fn take(&mut self, demand: ProgressDemand) {
        self.target = self.target.max(demand.target);
        if demand.is_urgent && demand.target > self.requested {
            self.next_round_at = Instant::now();
        }
        if let Some((revision, waiter)) = demand.waiter {
            self.arrivals += 1;
            self.waiters.insert((revision, self.arrivals), waiter);
        }
        if self.waiters.len() >= self.prunes_at {
            self.waiters.retain(|_, waiter| !waiter.is_gone());
            self.prunes_at = PRUNED_MIN.max(2 * self.waiters.len());
        }
    }

    fn lowest(&self) -> u64 {
        self.frontiers.first().map_or(0, |(frontier, _)| *frontier)
    }

    /// Whether the last round is complete, and a group still lags.
    fn needs_round(&self) -> bool {
        (self.requested..self.target).contains(&self.lowest())
    }
}
