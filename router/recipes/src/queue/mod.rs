//! FIFO wait queues: the keys under a prefix, ordered by create revision. The entries at the front are the holders.
//!
//! ```text
//!  create revision   7      9      12     15
//!                  holds  waits  waits  waits ─▶ wait(15): woken when all earlier entries are gone
//! ```
//!
//! Locks and elections are queues. No entry overtakes another, so a holder remains a holder as long as its entry
//! exists, and the holders' create revisions always increase (docs/use/guarantees.md, invariant 10).
//!
//! Each router follows a queue with one watch, shared by all its waiters, and a release wakes only the new holders. A
//! wakeup is valid as of some revision, so the waiter must verify that its entry still exists. The requests of a
//! long queue also take their positions from that follower, instead of reading all entries.

mod attempt;
mod follow;
mod line;
mod read;
mod sample;
mod withdraw;

use std::collections::HashMap;
use std::sync::MutexGuard;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::range_read::{Order, Target};
use caucus_api::shard::{Item, RangeRead, Record};
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_sync::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

pub use self::attempt::{AttemptFailure, HeldEntry, QueueAttempt, QueueEntry};
use self::follow::{Command, QueueFollower, QueueQuery, QueueQueryReply};
pub(crate) use self::line::QueueOrder;
use self::line::{EntryPosition, SearchFrom};
pub(crate) use self::read::{read_current, read_sample};
pub(crate) use self::withdraw::{if_entry, release_entry, remove_entry, remove_lost};

/// The number of entries that a new request reads. A full read for each request would be quadratic.
const SAMPLE_ENTRIES: usize = 8;

/// The longest wait for a position from a follower, whose watch an unrelated transaction can delay.
const QUERY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The sharing mode of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HoldMode {
    /// The entry must be the only holder.
    Exclusive,
    /// The exclusive entry of a mutex.
    Mutex,
    /// The exclusive entry of a read-write lock.
    Writer,
    /// The entry can hold together with other shared entries.
    Shared,
    /// The entry takes one permit of a semaphore.
    Permit {
        /// The total number of permits.
        of: u32,
    },
}

/// The result of a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueWaitResult {
    /// The entry is a holder.
    Holds,
    /// The entry no longer exists.
    Gone,
}

/// A queue's key prefix and the decoder of its entries.
#[derive(Debug, Clone)]
pub struct WaitQueue {
    /// Every key with this prefix is an entry.
    pub prefix: Bytes,
    /// Returns the sharing mode of an entry.
    pub share: fn(&Record) -> HoldMode,
}

impl WaitQueue {
    /// Returns the key of a lease's entry. `own` means that the lease ends with the entry, rather than belonging to the
    /// caller.
    pub(crate) fn key(&self, lease: u64, own: bool) -> Bytes {
        let mut key = self.prefix.to_vec();
        let own = if own { "" } else { SHARED };
        key.extend_from_slice(format!("{lease:016x}{own}").as_bytes());
        key.into()
    }

    /// Decodes an entry's key into its lease and whether the lease ends with the entry. Returns `None` if the key is
    /// not valid for this queue.
    pub(crate) fn lease(&self, key: &Bytes) -> Option<(u64, bool)> {
        let name = std::str::from_utf8(key.strip_prefix(&self.prefix[..])?).ok()?;
        let (digits, own) = match name.strip_suffix(SHARED) {
            Some(digits) => (digits, false),
            None => (name, true),
        };
        let lease = u64::from_str_radix(digits, 16).ok()?;
        (self.key(lease, own) == *key).then_some((lease, own))
    }
}

/// The key suffix of an entry that uses the caller's lease.
const SHARED: &str = ".";

/// Some or all entries of a queue at one revision.
#[derive(Debug)]
pub struct QueueSnapshot {
    pub(crate) revision: Revision,
    pub(crate) items: Vec<Item>,
    /// Whether `items` is the complete queue.
    pub(super) whole: bool,
}

/// The queues that have waiters on this router.
#[derive(Debug, Default)]
struct Queues(Mutex<HashMap<Bytes, mpsc::UnboundedSender<Command>>>);

fn followed(accessor: &Accessor) -> MutexGuard<'_, HashMap<Bytes, mpsc::UnboundedSender<Command>>> {
    let Queues(queues) = accessor.extension();
    queues.lock().expect("the mutex is not poisoned")
}

/// A registered waiter. Dropping it cancels the wait.
pub(crate) struct QueueWaiter<T = QueueWaitResult> {
    receiver: oneshot::Receiver<T>,
    /// The revision under which the follower has registered the waiter.
    revision: u64,
    commands: mpsc::UnboundedSender<Command>,
}

impl<T> QueueWaiter<T> {
    /// Returns the result of the wait, or `None` if the router is shutting down. Cancel safe.
    pub(crate) async fn turn(&mut self) -> Option<T> {
        (&mut self.receiver).await.ok()
    }
}

impl<T> Drop for QueueWaiter<T> {
    fn drop(&mut self) {
        self.receiver.close();
        // If the follower has stopped, there is nothing to deregister.
        _ = self.commands.send(Command::Leave(self.revision));
    }
}

/// Reads the first `limit` keys under a prefix (0 for all) in order of creation, with the revision of the read.
pub(crate) async fn read_in_order(
    accessor: &Accessor,
    prefix: &Bytes,
    limit: u64,
    deadline: Instant,
) -> Result<(Vec<Item>, Revision), caucus_router::Error> {
    let steps = TxnBuilder::new().range(RangeRead {
        span: Some(below(prefix)),
        limit,
        order: Order::Ascend as i32,
        target: Target::Create as i32,
        ..RangeRead::default()
    });
    let mut done = accessor.execute(steps, None, deadline).await?;
    accessor.check_current(deadline).await?;
    Ok((done.ranged(0).items, done.store))
}

/// Registers a waiter for the entry with this create revision. `seen` is an optional snapshot of the whole queue at or
/// after that revision.
fn wait_in(
    accessor: &Accessor,
    queue: &WaitQueue,
    created: u64,
    seen: Option<QueueSnapshot>,
) -> QueueWaiter {
    let (notify, receiver) = oneshot::channel();
    let commands = send_to_follower(accessor, queue, seen, Command::Wait { created, notify });
    QueueWaiter {
        receiver,
        revision: created,
        commands,
    }
}

/// Registers a waiter for the removal of all keys under a prefix that were created before `before`, a revision that
/// changed the prefix. The result is a revision at which none of them remains.
pub(crate) fn wait_until_drained(
    accessor: &Accessor,
    prefix: &Bytes,
    before: u64,
) -> QueueWaiter<Revision> {
    let (notify, receiver) = oneshot::channel();
    let (queue, command) = (exclusive_queue(prefix), Command::Drain { before, notify });
    QueueWaiter {
        receiver,
        revision: before,
        commands: send_to_follower(accessor, &queue, None, command),
    }
}

/// Returns a queue in which only the order of the keys matters.
fn exclusive_queue(prefix: &Bytes) -> WaitQueue {
    WaitQueue {
        prefix: prefix.clone(),
        share: |_| HoldMode::Exclusive,
    }
}

/// Returns an entry's position at or after the revision `modified`, which wrote the entry. Returns `None` if the follower
/// is late or the entry is gone, and the caller must then read the queue.
async fn followed_position(
    accessor: &Accessor,
    queue: &WaitQueue,
    (created, modified): (u64, u64),
    from: SearchFrom,
) -> Option<EntryPosition> {
    let (reply, position) = oneshot::channel();
    let reply = QueueQueryReply::Position(from, reply);
    query_follower(accessor, queue, (created, modified), reply, position).await?
}

/// Sends a query to a queue's follower, and returns its response, or `None` if the follower is late.
async fn query_follower<T>(
    accessor: &Accessor,
    queue: &WaitQueue,
    (created, modified): (u64, u64),
    reply: QueueQueryReply,
    response: oneshot::Receiver<T>,
) -> Option<T> {
    let query = QueueQuery {
        created,
        modified,
        reply,
    };
    send_to_follower(accessor, queue, None, Command::Query(query));
    let wait = QUERY_WAIT_MAX.min(accessor.options().timeout / 4);
    timeout(wait, response).await.ok()?.ok()
}

/// Like [`followed_position`], but returns only the number of earlier keys under a prefix.
pub(crate) async fn followed_ahead(
    accessor: &Accessor,
    prefix: &Bytes,
    revisions: (u64, u64),
) -> Option<usize> {
    let queue = exclusive_queue(prefix);
    let position = followed_position(accessor, &queue, revisions, SearchFrom::Front).await?;
    Some(position.ahead)
}

/// Sends a command to a queue's follower, which it starts if necessary, and returns the follower's channel.
fn send_to_follower(
    accessor: &Accessor,
    queue: &WaitQueue,
    seen: Option<QueueSnapshot>,
    command: Command,
) -> mpsc::UnboundedSender<Command> {
    let mut followed = followed(accessor);
    let known = followed.get(&queue.prefix).cloned();
    let commands = known.unwrap_or_else(|| {
        let (sender, commands) = mpsc::unbounded_channel();
        followed.insert(queue.prefix.clone(), sender.clone());
        // The follower is shared by all waiters, each of which was authorized to write to the queue.
        let follower = QueueFollower::new(accessor.as_system(), queue.clone(), seen, commands);
        tokio::spawn(follower.run());
        sender
    });
    // Send under the lock, because a follower checks for commands under the same lock before it stops.
    _ = commands.send(command);
    commands
}
