//! Follows a queue on behalf of all its waiters.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_access::Accessor;
use caucus_api::shard::Item;
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::Error;
use caucus_router::watch::WatchUpdate;
use caucus_sync::Backoff;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::line::{EntryPosition, QueueOrder, SearchFrom};
use super::{HoldMode, QueueSnapshot, QueueWaitResult, SAMPLE_ENTRIES, WaitQueue};
use crate::mirror::{ended, prefix_range, scan_prefix, watch_after};

/// The delays before a failed read or watch is retried. They stay short, because a handoff may be waiting.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(400));
/// The time for which the follower of a long queue stays after its last command, so that new requests need no scan.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// A query about an entry.
#[derive(Debug)]
pub(super) struct QueueQuery {
    pub(super) created: u64,
    /// A revision that wrote the entry. The follower replies once it has seen that write.
    pub(super) modified: u64,
    pub(super) reply: QueueQueryReply,
}

/// The subject of a query, with the channel for its response.
#[derive(Debug)]
pub(super) enum QueueQueryReply {
    Position(SearchFrom, oneshot::Sender<Option<EntryPosition>>),
    ModesAhead(oneshot::Sender<Vec<HoldMode>>),
}

/// A message to a follower.
#[derive(Debug)]
pub(super) enum Command {
    /// Registers a waiter for an entry.
    Wait {
        created: u64,
        notify: oneshot::Sender<QueueWaitResult>,
    },
    /// Registers a waiter for the removal of all keys that were created before a revision, which changed the queue.
    Drain {
        before: u64,
        notify: oneshot::Sender<Revision>,
    },
    /// Deregisters the cancelled waiters of a revision.
    Leave(u64),
    Query(QueueQuery),
}

pub(super) struct QueueFollower {
    accessor: Accessor,
    queue: WaitQueue,
    commands: mpsc::UnboundedReceiver<Command>,
    line: QueueOrder,
    /// The revision of `line`, or 0 if it has not been read.
    position: u64,
    /// The waiters of each entry. The same lease may wait more than once.
    waiting: BTreeMap<u64, Vec<oneshot::Sender<QueueWaitResult>>>,
    /// The waiters of [`Command::Drain`], by revision.
    draining: BTreeMap<u64, Vec<oneshot::Sender<Revision>>>,
    queries: Vec<QueueQuery>,
    last_command_at: Instant,
    backoff: Backoff,
}

impl QueueFollower {
    pub(super) fn new(
        accessor: Accessor,
        queue: WaitQueue,
        seen: Option<QueueSnapshot>,
        commands: mpsc::UnboundedReceiver<Command>,
    ) -> QueueFollower {
        QueueFollower {
            accessor,
            commands,
            position: seen.as_ref().map_or(0, |seen| seen.revision.0),
            line: seen.map_or_else(
                || QueueOrder::new(queue.share),
                |seen| QueueOrder::of(queue.share, &seen.items),
            ),
            waiting: BTreeMap::new(),
            draining: BTreeMap::new(),
            queries: Vec::new(),
            last_command_at: Instant::now(),
            backoff: BACKOFF,
            queue,
        }
    }

    /// Runs until the follower is unused.
    pub(super) async fn run(mut self) {
        loop {
            while self.position == 0
                && let Err(error) = self.reload().await
            {
                BackgroundTask::LockQueue.retries(error);
                sleep(self.backoff.next_delay()).await;
                self.take_commands();
                // Their callers read the queue themselves.
                self.queries.clear();
                if !self.has_waiters() && self.ends() {
                    return;
                }
            }
            if self.follow().await {
                return;
            }
            self.position = 0;
            sleep(self.backoff.next_delay()).await;
        }
    }

    /// Watches the queue until the follower is unused. Returns `false` if the watch fails to open or ends.
    async fn follow(&mut self) -> bool {
        let (range, after) = (prefix_range(&self.queue.prefix), Revision(self.position));
        let opened = watch_after(&self.accessor, range, after, self.deadline());
        let opened = opened
            .await
            .inspect_err(|error| BackgroundTask::LockQueue.retries(error));
        let Ok(mut watches) = opened else {
            return false;
        };
        loop {
            self.take_commands();
            self.notify_holders();
            self.notify_drained();
            self.respond_to_queries();
            let idle_until = self.last_command_at + IDLE_MAX;
            let is_useful = !self.queries.is_empty() || self.line.key_count() > SAMPLE_ENTRIES;
            let stays = self.has_waiters() || (is_useful && Instant::now() < idle_until);
            if !stays && self.ends() {
                return true;
            }
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(command) => self.take(command),
                    // Unreachable in practice, because the registry holds a sender while the follower runs.
                    None => return true,
                },
                () = sleep_until(idle_until), if !self.has_waiters() => {}
                message = watches.next() => match message.update {
                    WatchUpdate::Events { events, through } => {
                        for event in events {
                            let gone = self.line.set(&event.key, event.record.as_ref());
                            let waits = gone.and_then(|gone| self.waiting.remove(&gone));
                            notify(waits.unwrap_or_default(), QueueWaitResult::Gone);
                        }
                        self.position = self.position.max(through);
                        self.backoff.reset();
                    }
                    WatchUpdate::Ended(end) => {
                        BackgroundTask::LockQueue.retries(ended(end));
                        return false;
                    }
                },
            }
        }
    }

    /// Reloads the queue at the latest revision, and notifies the waiters whose entries are gone.
    async fn reload(&mut self) -> Result<(), Error> {
        let mut line = QueueOrder::new(self.queue.share);
        let insert = |item: Item| _ = line.set(&item.key, item.record.as_ref());
        let deadline = self.deadline();
        let revision = scan_prefix(&self.accessor, &self.queue.prefix, deadline, insert).await?;
        (self.line, self.position) = (line, revision.0);
        let (line, position) = (&self.line, self.position);
        self.waiting.retain(|created, waits| {
            let is_gone = *created <= position && !line.has(*created);
            if is_gone {
                notify(std::mem::take(waits), QueueWaitResult::Gone);
            }
            !is_gone
        });
        Ok(())
    }

    fn take_commands(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            self.take(command);
        }
    }

    fn take(&mut self, command: Command) {
        self.last_command_at = Instant::now();
        match command {
            Command::Query(query) => self.queries.push(query),
            Command::Wait { created, notify } => {
                if created <= self.position && !self.line.has(created) {
                    _ = notify.send(QueueWaitResult::Gone);
                } else {
                    self.waiting.entry(created).or_default().push(notify);
                }
            }
            Command::Drain { before, notify } => {
                self.draining.entry(before).or_default().push(notify);
            }
            Command::Leave(revision) => {
                remove_cancelled(&mut self.waiting, revision);
                remove_cancelled(&mut self.draining, revision);
            }
        }
    }

    fn has_waiters(&self) -> bool {
        !self.waiting.is_empty() || !self.draining.is_empty()
    }

    fn notify_drained(&mut self) {
        if self.draining.is_empty() {
            return;
        }
        // A key that was created after `position` may still precede a waiter's revision.
        let drained = self.position.min(self.line.oldest().unwrap_or(u64::MAX));
        while let Some(waits) = self.draining.first_entry()
            && *waits.key() <= drained
        {
            notify(waits.remove(), Revision(self.position));
        }
    }

    fn notify_holders(&mut self) {
        let Some(first) = self.waiting.keys().next().copied() else {
            return;
        };
        for holder in self.line.holders().filter(|holder| *holder >= first) {
            let waits = self.waiting.remove(&holder);
            notify(waits.unwrap_or_default(), QueueWaitResult::Holds);
        }
    }

    fn respond_to_queries(&mut self) {
        let revision = Revision(self.position);
        self.queries.retain(|query| match &query.reply {
            QueueQueryReply::Position(_, reply) => !reply.is_closed(),
            QueueQueryReply::ModesAhead(reply) => !reply.is_closed(),
        });
        for query in self.queries.extract_if(.., |it| it.modified <= revision.0) {
            // The caller may have left.
            match query.reply {
                QueueQueryReply::Position(from, reply) => {
                    _ = reply.send(self.line.position(query.created, from, revision));
                }
                QueueQueryReply::ModesAhead(reply) => {
                    _ = reply.send(self.line.modes_ahead(query.created));
                }
            }
        }
    }

    /// Deregisters the follower unless a command has just arrived. Returns whether the follower should stop.
    fn ends(&mut self) -> bool {
        let mut followed = super::followed(&self.accessor);
        if !self.commands.is_empty() {
            return false;
        }
        followed.remove(&self.queue.prefix);
        true
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.accessor.options().timeout
    }
}

fn remove_cancelled<T>(waiting: &mut BTreeMap<u64, Vec<oneshot::Sender<T>>>, revision: u64) {
    if let Some(waits) = waiting.get_mut(&revision) {
        waits.retain(|notify| !notify.is_closed());
        if waits.is_empty() {
            waiting.remove(&revision);
        }
    }
}

/// Notifies the waiters that are still listening.
fn notify<T: Copy>(waits: Vec<oneshot::Sender<T>>, turn: T) {
    for notify in waits {
        _ = notify.send(turn);
    }
}
