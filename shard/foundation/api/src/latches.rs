//! The queues of latches, which order the compare-and-swap updates of recipes (router/protocols/latches.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use caucus_sync::Mutex;

use crate::shard::LatchCall;
pub use crate::shard::latch_call::Step as LatchStep;

/// The interval at which a router renews an entry, and the longest wait of one call.
pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
/// The time after which an entry expires without a renewal.
const TTL: Duration = Duration::from_secs(1);
/// The maximum number of names in all entries. Further requests proceed without a latch.
const NAMES_MAX: usize = 65_536;

/// Grants latches in arrival order. An entry holds all its latches once no earlier entry conflicts with it.
#[derive(Default)]
pub struct LatchTable(Mutex<LatchQueues>);

#[derive(Default)]
struct LatchQueues {
    /// The arrival number of each entry, by session and sequence number.
    tickets: BTreeMap<(u64, u64), u64>,
    entries: BTreeMap<u64, LatchEntry>,
    /// Each name of each entry, with whether it is shared, and the entry's ticket.
    names: BTreeSet<(u64, bool, u64)>,
    last_ticket: u64,
    next_expiry: Option<Instant>,
}

struct LatchEntry {
    /// The names, each with whether it is shared.
    names: Vec<(u64, bool)>,
    expires: Instant,
    waker: Option<Waker>,
}

impl LatchTable {
    /// Adds, renews or removes an entry. Returns `false` if the entry must wait.
    pub fn apply(&self, call: &LatchCall, now: Instant) -> bool {
        let (mut queues, id) = (self.lock(), (call.session, call.sequence));
        match call.step() {
            LatchStep::Enter | LatchStep::Wait => queues.enter(call, now + TTL),
            LatchStep::Release => queues.remove(id),
        }
        queues.expire(now);
        queues.blocked(id).is_none()
    }

    /// Waits until an entry holds its latches or is removed. Entries expire only in [`apply`](Self::apply), which the
    /// caller must repeat after [`RENEWAL_INTERVAL`].
    pub async fn granted(&self, call: &LatchCall) {
        let id = (call.session, call.sequence);
        let granted = std::future::poll_fn(|context| match self.lock().blocked(id) {
            None => Poll::Ready(()),
            Some(entry) => {
                entry.waker = Some(context.waker().clone());
                Poll::Pending
            }
        });
        granted.await;
    }

    fn lock(&self) -> MutexGuard<'_, LatchQueues> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

impl LatchQueues {
    fn enter(&mut self, call: &LatchCall, expires: Instant) {
        let id = (call.session, call.sequence);
        if let Some(entry) = self
            .tickets
            .get(&id)
            .and_then(|it| self.entries.get_mut(it))
        {
            entry.expires = expires;
            return;
        }
        let exclusive = call.exclusive.iter().map(|name| (*name, false));
        let names = Vec::from_iter(exclusive.chain(call.shared.iter().map(|name| (*name, true))));
        if names.is_empty() || self.names.len() + names.len() > NAMES_MAX {
            return;
        }
        self.last_ticket += 1;
        for &(name, is_shared) in &names {
            self.names.insert((name, is_shared, self.last_ticket));
        }
        let entry = LatchEntry {
            names,
            expires,
            waker: None,
        };
        self.tickets.insert(id, self.last_ticket);
        self.entries.insert(self.last_ticket, entry);
    }

    /// Returns the tickets that want a name in one mode, in arrival order.
    fn queue(&self, name: u64, is_shared: bool) -> impl Iterator<Item = u64> {
        let range = (name, is_shared, 0)..=(name, is_shared, u64::MAX);
        self.names.range(range).map(|(.., ticket)| *ticket)
    }

    /// Returns an entry if an earlier one conflicts with it.
    fn blocked(&mut self, id: (u64, u64)) -> Option<&mut LatchEntry> {
        let ticket = *self.tickets.get(&id)?;
        let is_behind = |name, is_shared| {
            let first = self.queue(name, is_shared).next();
            first.is_some_and(|first| first < ticket)
        };
        let mut names = self.entries.get(&ticket)?.names.iter();
        let is_blocked = names.any(|&(name, is_shared)| {
            is_behind(name, false) || !is_shared && is_behind(name, true)
        });
        self.entries.get_mut(&ticket).filter(|_| is_blocked)
    }

    fn remove(&mut self, id: (u64, u64)) {
        let ticket = self.tickets.remove(&id);
        let Some((ticket, entry)) = ticket.and_then(|it| self.entries.remove_entry(&it)) else {
            return;
        };
        entry.waker.iter().for_each(Waker::wake_by_ref);
        for (name, is_shared) in entry.names {
            self.names.remove(&(name, is_shared, ticket));
            let exclusive = self.queue(name, false).next();
            let is_freed = |other: &u64| !is_shared && exclusive.is_none_or(|it| *other < it);
            let next = self.queue(name, true).take_while(is_freed).chain(exclusive);
            next.filter_map(|other| self.entries.get(&other)?.waker.as_ref())
                .for_each(Waker::wake_by_ref);
        }
    }

    fn expire(&mut self, now: Instant) {
        if self.next_expiry.is_some_and(|due| now < due) {
            return;
        }
        self.next_expiry = Some(now + RENEWAL_INTERVAL / 2);
        let mut expired = self.tickets.clone();
        expired.retain(|_, ticket| self.entries.get(ticket).is_some_and(|it| it.expires <= now));
        for id in expired.into_keys() {
            self.remove(id);
        }
    }
}
