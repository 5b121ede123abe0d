//! Tracks the keys with in-flight writes on the leader, so that a read waits only for writes to its own keys.
//!
//! A read must see every operation on its keys whose revision was requested, granted or proposed when the read arrived
//! (shard/protocols/reads.md). With two routers, `at_least` alone would allow a real ordering cycle. Only a few *tickets* are
//! open at a time (one oracle request and the in-flight entries), so a read checks each of them.

use std::sync::{Arc, MutexGuard};

use caucus_api::shard::{ReadIndex, Span};
use caucus_state::txn::ReadWriteSet;
use caucus_sync::{Mutex, watch};

use super::recent_reads::RecentReads;

/// The outcome of a ticket's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settled {
    /// The writes were applied, rejected or abandoned, and can no longer get a revision from this oracle request.
    Yes,
    /// Leadership was lost with the writes in flight, so their outcome is unknown.
    Lost,
}

/// The in-flight writes of one group.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    tickets: Mutex<TicketBook>,
    /// A read is recorded before it checks the tickets, and a write with an early grant opens its ticket before it checks
    /// the reads. At least one of them therefore sees the other.
    recent_reads: Mutex<RecentReads>,
}

#[derive(Debug, Default)]
struct TicketBook {
    open: Vec<OpenTicket>,
    /// The last term in which a proposed entry was lost, or 0.
    lost_term: u64,
}

#[derive(Debug)]
struct OpenTicket {
    id: u64,
    touched: ReadWriteSet,
    settled: watch::Receiver<Option<Settled>>,
}

/// Tracks the writes that share an oracle request until they are applied or rejected. A ticket that is dropped
/// unsettled counts as lost.
#[derive(Debug)]
pub(crate) struct InFlightTicket {
    id: u64,
    book: Arc<InFlight>,
    /// The term of the ticket's entry, from its proposal until it is settled.
    proposed_in: Option<u64>,
    settled: watch::Sender<Option<Settled>>,
}

/// The writes that a read must wait for.
#[derive(Debug, Default)]
pub(crate) struct InFlightWait {
    tickets: Vec<watch::Receiver<Option<Settled>>>,
}

impl InFlight {
    fn lock(&self) -> MutexGuard<'_, TicketBook> {
        self.tickets.lock().expect("the mutex is not poisoned")
    }

    pub(crate) fn recent_reads(&self) -> MutexGuard<'_, RecentReads> {
        self.recent_reads.lock().expect("the mutex is not poisoned")
    }

    /// Opens a ticket for writes to these keys. Must be called before their revisions are requested.
    pub(crate) fn open(self: &Arc<Self>, touched: ReadWriteSet) -> InFlightTicket {
        let (settled, seen) = watch::channel(None);
        let open = &mut self.lock().open;
        let id = open.last().map_or(0, |last| last.id + 1);
        open.push(OpenTicket {
            id,
            touched,
            settled: seen,
        });
        InFlightTicket {
            id,
            book: self.clone(),
            proposed_in: None,
            settled,
        }
    }

    /// Returns the writes that a read of `key` must wait for.
    pub(crate) fn on_key(&self, key: &[u8]) -> InFlightWait {
        self.on_keys(key, b"")
    }

    /// Like `on_key`, with an optional second key; an empty key means none.
    pub(crate) fn on_keys(&self, key: &[u8], beside: &[u8]) -> InFlightWait {
        self.recent_reads().read([key, beside], false);
        self.matching(|touched| {
            touched.writes_key(key) || !beside.is_empty() && touched.writes_key(beside)
        })
    }

    /// Returns the writes that a read of `start..end` and an optional extra key must wait for. An empty `end` is
    /// unbounded, and an empty extra key means none.
    pub(crate) fn on_range(&self, (start, end): (&[u8], &[u8]), beside: &[u8]) -> InFlightWait {
        self.recent_reads().read([beside], true);
        self.matching(|touched| {
            touched.writes_in(start, end) || !beside.is_empty() && touched.writes_key(beside)
        })
    }

    /// Returns the writes that a follower's reads must wait for.
    pub(crate) fn on_read_index(&self, reads: &ReadIndex) -> InFlightWait {
        let keys = reads.keys.iter().map(|key| &key[..]);
        self.recent_reads().read(keys, !reads.ranges.is_empty());
        self.matching(|touched| {
            let is_written = |range: &Span| touched.writes_in(&range.start, &range.end);
            reads.keys.iter().any(|key| touched.writes_key(key))
                || reads.ranges.iter().any(is_written)
        })
    }

    /// Returns all in-flight writes. Once they are settled, no write at or below `revision`, a granted one, can follow.
    pub(crate) fn up_to(&self, revision: u64) -> InFlightWait {
        self.recent_reads().resolving(revision);
        self.on_everything()
    }

    /// Returns all in-flight writes.
    pub(crate) fn on_everything(&self) -> InFlightWait {
        self.matching(|_| true)
    }

    /// Returns the writes that a read of a transaction's keys must wait for.
    pub(crate) fn on_all(&self, reads: &ReadWriteSet) -> InFlightWait {
        let keys = reads.keys().map(|key| &key[..]);
        self.recent_reads().read(keys, reads.has_ranges());
        self.matching(|touched| touched.conflicts_with_reads(reads))
    }

    /// Whether an entry of `term` or a later term has an unknown outcome. Another leader may still commit that entry.
    pub(crate) fn has_lost_since(&self, term: u64) -> bool {
        self.lock().lost_term >= term
    }

    fn matching(&self, matches: impl Fn(&ReadWriteSet) -> bool) -> InFlightWait {
        let open = &self.lock().open;
        let tickets = open.iter().filter(|open| matches(&open.touched));
        InFlightWait {
            tickets: tickets.map(|open| open.settled.clone()).collect(),
        }
    }
}

impl InFlightTicket {
    /// Records that the ticket's writes are about to be proposed in `term`.
    pub(crate) fn propose_in(&mut self, term: u64) {
        self.proposed_in = Some(term);
    }

    /// Marks the ticket's writes as settled.
    pub(crate) fn settle(mut self) {
        self.proposed_in = None;
        self.settled.send_replace(Some(Settled::Yes));
    }
}

impl Drop for InFlightTicket {
    fn drop(&mut self) {
        let mut tickets = self.book.lock();
        tickets.lost_term = tickets.lost_term.max(self.proposed_in.unwrap_or(0));
        tickets.open.retain(|open| open.id != self.id);
        drop(tickets);
        self.settled.send_if_modified(|settled| {
            let lost = settled.is_none();
            settled.get_or_insert(Settled::Lost);
            lost
        });
    }
}

impl InFlightWait {
    /// Whether there is nothing to wait for.
    pub(crate) fn is_settled(&self) -> bool {
        self.tickets.is_empty()
    }

    /// Waits until each write is settled or lost.
    pub(crate) async fn ended(self) {
        for mut ticket in self.tickets {
            _ = ticket.wait_for(Option::is_some).await;
        }
    }

    /// Waits for all writes, but returns `Lost` at the first one whose outcome is unknown.
    pub(crate) async fn over(self) -> Settled {
        for mut ticket in self.tickets {
            let settled = match ticket.wait_for(Option::is_some).await {
                Ok(settled) => settled.unwrap_or(Settled::Lost),
                Err(_) => Settled::Lost,
            };
            if settled == Settled::Lost {
                return Settled::Lost;
            }
        }
        Settled::Yes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(keys: &[&'static str]) -> ReadWriteSet {
        let mut touched = ReadWriteSet::default();
        for key in keys {
            touched.key(&bytes::Bytes::from_static(key.as_bytes()), true);
        }
        touched
    }

    #[tokio::test]
    async fn a_read_waits_for_its_keys_only() {
        let book = Arc::new(InFlight::default());
        let first = book.open(keys(&["a", "b"]));
        let second = book.open(keys(&["b", "m"]));
        assert!(book.on_key(b"c").is_settled());
        assert!(book.on_range((b"c", b"m"), b"").is_settled());
        assert!(!book.on_range((b"c", b""), b"").is_settled());
        let mut b = std::pin::pin!(book.on_key(b"b").over());
        second.settle();
        assert!(
            futures::poll!(&mut b).is_pending(),
            "the first ticket is still open"
        );
        first.settle();
        assert_eq!(b.await, Settled::Yes);
        assert!(book.on_key(b"b").is_settled());
    }

    #[tokio::test]
    async fn a_dropped_ticket_is_lost() {
        let book = Arc::new(InFlight::default());
        let ticket = book.open(keys(&["a"]));
        let wait = book.on_key(b"a");
        drop(ticket);
        assert_eq!(wait.over().await, Settled::Lost);
        assert!(book.on_key(b"a").is_settled());
    }
}
