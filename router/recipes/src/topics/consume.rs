//! Fetching and acknowledging messages, for exclusive and shared consumers.

use std::sync::Arc;
use std::time::Duration;

use caucus_access::Accessor;
use caucus_router::watch::Event;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::batch::StoredMessage;
use super::consumer::{Consumer, FetchedRange, key, read_state};
use super::turns::{ConsumerChange, modify};
use super::view::{TopicGeneration, TopicView};
use super::{Error, StartOffset, TopicPage, inside, page};
use crate::Mirror;
use crate::mirror::RangeChanges;

/// The size limit of a fetch. Claimed messages beyond it are redelivered after the visibility timeout.
const FETCHED_BYTES_MAX: usize = 64 << 20;
/// The maximum number of unacknowledged ranges of a shared consumer.
const RANGES_MAX: usize = 1000;
/// The number of ranges, including the acknowledged ones between the others, from which a redelivery takes a whole range.
/// A refusal would block the consumer for good.
const SPLIT_RANGES_MAX: usize = 2 * RANGES_MAX;

/// The messages that a member has fetched.
#[derive(Debug, Clone, PartialEq)]
pub struct Fetched {
    /// The unacknowledged messages that retention has removed. Only one fetch and its redeliveries report each.
    pub skipped: u64,
    /// The messages.
    pub messages: Vec<StoredMessage>,
    /// The number of deliveries, including this one.
    pub times: u32,
}

impl Consumer {
    /// Acknowledges the offsets `from..to`. For an exclusive consumer, this includes all earlier offsets.
    fn acknowledge(&mut self, from: u64, to: u64, next: u64) -> Result<(), Error> {
        if to > next {
            let offset = to - 1;
            return Err(Error::Beyond { offset, next });
        }
        if !self.shared {
            if to < self.acked {
                return Err(Error::Behind { acked: self.acked });
            }
            self.acked = to;
            return Ok(());
        }
        let mut ranges = Vec::with_capacity(self.ranges.len() + 2);
        for taken in self.ranges.drain(..) {
            let (inner_from, inner_to) = (from.max(taken.from), to.min(taken.to));
            if taken.done || inner_from >= inner_to {
                ranges.push(taken);
                continue;
            }
            let part = |from, to, done| FetchedRange {
                from,
                to,
                done,
                skipped: None,
                ..taken.clone()
            };
            let parts = [
                part(taken.from, inner_from, false),
                part(inner_from, inner_to, true),
                part(inner_to, taken.to, false),
            ];
            ranges.extend(parts.into_iter().filter(|part| part.from < part.to));
        }
        ranges.dedup_by(|later, earlier| {
            let joins = earlier.done && later.done;
            if joins {
                earlier.to = later.to;
            }
            joins
        });
        self.ranges = ranges;
        self.drop_acknowledged();
        Ok(())
    }

    /// Assigns messages to a member, preferring those whose visibility timeout has expired. Returns `None` if none are
    /// available.
    fn take(
        &mut self,
        member: &str,
        count: u64,
        until_ms: u64,
        now_ms: u64,
        next: u64,
    ) -> Result<Option<FetchedRange>, Error> {
        let late = |taken: &FetchedRange| !taken.done && taken.until_ms <= now_ms;
        if let Some(at) = self.ranges.iter().position(late) {
            let mut rest = self.ranges[at].clone();
            rest.from = rest.from.saturating_add(count);
            rest.skipped = None;
            if rest.from < rest.to && self.ranges.len() < SPLIT_RANGES_MAX {
                self.ranges[at].to = rest.from;
                self.ranges.insert(at + 1, rest);
            }
            let taken = &mut self.ranges[at];
            taken.times = taken.times.saturating_add(1);
            member.clone_into(&mut taken.member);
            taken.until_ms = until_ms;
            return Ok(Some(taken.clone()));
        }
        let (from, to) = (self.next, next.min(self.next.saturating_add(count)));
        if from >= to {
            return Ok(None);
        }
        // Adjacent acknowledged ranges are merged, so they never outnumber the others.
        if self.ranges.iter().filter(|taken| !taken.done).count() >= RANGES_MAX {
            return Err(Error::Full);
        }
        let taken = FetchedRange {
            from,
            to,
            done: false,
            member: member.to_owned(),
            until_ms,
            times: 1,
            skipped: None,
        };
        self.next = to;
        self.ranges.push(taken.clone());
        Ok(Some(taken))
    }

    /// Stores the gap with the range whose delivery reports it, and adds the gap of that range's last delivery.
    fn keep_gap(&mut self, from: u64) {
        if let Some(taken) = self.ranges.iter_mut().find(|taken| taken.from == from) {
            self.skipped = self.skipped.saturating_add(taken.skipped.unwrap_or(0));
            taken.skipped = (self.skipped > 0).then_some(self.skipped);
        }
    }

    /// Returns the earliest expiry of a visibility timeout, in Unix milliseconds.
    fn next_free_ms(&self) -> Option<u64> {
        let open = self.ranges.iter().filter(|taken| !taken.done);
        open.map(|taken| taken.until_ms).min()
    }
}

/// Acknowledges the offsets `from..to`. For an exclusive consumer, this includes all earlier offsets.
pub async fn ack(
    accessor: &Accessor,
    topic: &str,
    name: &str,
    (from, to): (u64, u64),
    generation: TopicGeneration,
    deadline: Instant,
) -> Result<Consumer, Error> {
    let acked = modify(accessor, (topic, name), deadline, move |consumer, view| {
        generation.check(view.generation)?;
        consumer.acknowledge(from, to, view.next)?;
        Ok(ConsumerChange::Moved)
    });
    Ok(acked.await?.0)
}

/// Reads a page of an exclusive consumer's messages. Also returns how many earlier ones retention has removed.
pub async fn unacknowledged(
    accessor: &Accessor,
    topic: &str,
    name: &str,
    limits: (usize, usize),
    deadline: Instant,
) -> Result<(TopicPage, u64), Error> {
    let (mut consumer, _, view) = read_state(accessor, topic, name, deadline).await?;
    if consumer.shared {
        return Err(Error::Kind("a shared consumer must use `fetch`"));
    }
    consumer.skip_to(view.retention.first);
    let read = read_in(accessor, (topic, view), consumer.acked, limits, deadline).await?;
    Ok((read, consumer.skipped))
}

/// Reads messages in the view of a consumer's read, so that neither retention nor a deletion can intervene.
async fn read_in(
    accessor: &Accessor,
    (topic, view): (&str, TopicView),
    offset: u64,
    limits: (usize, usize),
    deadline: Instant,
) -> Result<TopicPage, Error> {
    let from = StartOffset::Offset(offset);
    view.resolve(from)?;
    match view.page(accessor, topic, offset, limits, deadline).await {
        Err(error) if error.is_compacted() => {
            page(accessor, topic, from, view.generation, limits, deadline).await
        }
        read => read,
    }
}

/// The changes after which a waiting fetch reads its consumer again.
struct FetchWakeups {
    counter: Mirror,
    consumer: RangeChanges,
}

impl FetchWakeups {
    /// The caller must have read the consumer, because the watch on it does not check permissions.
    async fn open(
        accessor: &Accessor,
        topic: &str,
        name: &str,
        deadline: Instant,
    ) -> Result<FetchWakeups, Error> {
        let counter = Mirror::open(accessor, &inside(topic, "n"), deadline).await?;
        // A fetch counts as one watch against its user's limit.
        let (system, key) = (accessor.as_system(), key(topic, name));
        let consumer = RangeChanges::of_key(&system, &key, counter.revision(), deadline).await?;
        Ok(FetchWakeups { counter, consumer })
    }

    /// Waits for a publication, a deletion, or a seek to an offset before `next`. Cancel safe.
    async fn next(&mut self, next: u64) -> Result<(), Error> {
        let may_deliver = |event: &Arc<Event>| {
            let stored = Consumer::read(event.record.as_ref()).ok();
            stored.is_none_or(|it| it.next < next)
        };
        loop {
            let (_, events) = tokio::select! {
                biased;
                changed = self.counter.next() => return Ok(changed?),
                changed = self.consumer.next() => changed?,
            };
            if events.iter().any(may_deliver) {
                return Ok(());
            }
        }
    }
}

/// A client with a short timeout still allows for its wait, so a slow request to the store need not end a fetch.
fn request_deadline(accessor: &Accessor, until: Instant, timeout: Duration) -> Instant {
    let now = Instant::now();
    let within_wait = (until + timeout).min(now + accessor.options().timeout);
    within_wait.max(now + timeout)
}

/// Fetches messages of a shared consumer. Other members receive them only if they are not acknowledged in time. Waits
/// for messages until `until`, and then returns none. `timeout` limits each request to the store, and the remaining
/// wait extends it up to the default timeout.
pub async fn fetch(
    accessor: &Accessor,
    topic: &str,
    name: &str,
    (member, count, visible): (&str, u64, Duration),
    (until, stop_waiting): (Instant, &CancellationToken),
    timeout: Duration,
) -> Result<Fetched, Error> {
    let deadline = || request_deadline(accessor, until, timeout);
    let mut wakeups: Option<FetchWakeups> = None;
    let (node, member) = (accessor.clone(), member.to_owned());
    let take = move |consumer: &mut Consumer, view: TopicView| {
        if !consumer.shared {
            let why = "only shared consumers support fetch; read this consumer's `messages` or `subscribe` instead";
            return Err(Error::Kind(why));
        }
        let now_ms = (node.options().unix_ms)();
        let until_ms = now_ms.saturating_add(visible.as_millis() as u64);
        consumer.skip_to(view.retention.first);
        let Some(taken) = consumer.take(&member, count, until_ms, now_ms, view.next)? else {
            return Ok(ConsumerChange::Unchanged);
        };
        consumer.keep_gap(taken.from);
        Ok(ConsumerChange::Fetched(Box::new((taken, view))))
    };
    loop {
        let (consumer, change) = modify(accessor, (topic, name), deadline(), take.clone()).await?;
        if let ConsumerChange::Fetched(fetched) = change {
            let (taken, view) = *fetched;
            let limit = taken.to.saturating_sub(taken.from) as usize;
            let limits = (limit, FETCHED_BYTES_MAX);
            let paged = read_in(accessor, (topic, view), taken.from, limits, deadline());
            // The messages stay assigned to the member until their visibility timeout.
            let messages = paged.await.map_err(Error::after_write)?.messages;
            return Ok(Fetched {
                skipped: consumer.skipped,
                messages,
                times: taken.times,
            });
        }
        let none = Fetched {
            skipped: 0,
            messages: Vec::new(),
            times: 0,
        };
        if until <= Instant::now() {
            return Ok(none);
        }
        let Some(watched) = &mut wakeups else {
            // Open the watches, then read again so that no change is missed.
            wakeups = Some(FetchWakeups::open(accessor, topic, name, deadline()).await?);
            continue;
        };
        let now_ms = (accessor.options().unix_ms)();
        let free = consumer.next_free_ms().map(|free_ms| {
            let wait = Duration::from_millis(free_ms.saturating_sub(now_ms) + 1);
            Instant::now() + wait
        });
        let turn = free.map_or(until, |free| free.min(until));
        tokio::select! {
            changed = watched.next(consumer.next) => changed?,
            error = accessor.until_lapsed() => return Err(error.into()),
            () = sleep_until(turn) => {}
            () = stop_waiting.cancelled() => return Ok(none),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared() -> Consumer {
        Consumer {
            shared: true,
            ..Consumer::default()
        }
    }

    fn take(consumer: &mut Consumer, now_ms: u64) -> Option<(u64, u64, u32)> {
        let taken = consumer.take("m", 10, now_ms + 100, now_ms, 25);
        taken
            .expect("the range limit is not reached")
            .map(|taken| (taken.from, taken.to, taken.times))
    }

    #[test]
    fn redeployed_workers_do_not_fill_a_shared_consumer() {
        let mut consumer = shared();
        let mut most = 0;
        // 10,000 workers in ten minutes: one stops every 60 ms, and abandons a message for 30 s.
        for now_ms in (0..40_000).step_by(60) {
            let mut new_messages = 0;
            while new_messages < 3 {
                let taken = consumer.take("m", 1, now_ms + 30_001, now_ms, u64::MAX);
                let taken = taken.expect("the consumer has room").expect("a message");
                new_messages += u32::from(taken.times == 1);
                if new_messages != 2 {
                    let acked = consumer.acknowledge(taken.from, taken.to, u64::MAX);
                    acked.expect("the message exists");
                }
                most = most.max(consumer.ranges.len());
            }
        }
        assert!((RANGES_MAX..SPLIT_RANGES_MAX).contains(&most), "{most}");
        let full = (0..RANGES_MAX).find_map(|_| consumer.take("m", 1, 1, 0, u64::MAX).err());
        assert!(matches!(full, Some(Error::Full)));
        assert_eq!(consumer.pending(), RANGES_MAX as u64);
    }

    #[test]
    fn pending_count_saturates_for_any_stored_ranges() {
        let range = |from, to| FetchedRange {
            from,
            to,
            done: false,
            member: String::new(),
            until_ms: 0,
            times: 1,
            skipped: None,
        };
        let consumer = Consumer {
            ranges: vec![range(2, 1), range(0, u64::MAX), range(0, 1)],
            ..shared()
        };
        assert_eq!(consumer.pending(), u64::MAX);
    }

    #[test]
    fn members_of_a_shared_consumer_split_the_messages() {
        let mut consumer = shared();
        assert_eq!(take(&mut consumer, 0), Some((0, 10, 1)));
        assert_eq!(take(&mut consumer, 10), Some((10, 20, 1)));
        assert_eq!(take(&mut consumer, 20), Some((20, 25, 1)));
        assert_eq!(take(&mut consumer, 30), None);
        assert_eq!(consumer.pending(), 25);
        consumer.acknowledge(10, 20, 25).expect("taken");
        assert_eq!(consumer.acked, 0, "earlier offsets are not acknowledged");
        consumer.acknowledge(3, 5, 25).expect("taken");
        consumer.acknowledge(0, 3, 25).expect("taken");
        assert_eq!(consumer.acked, 5);
        // The first visibility timeout has expired, so its unacknowledged messages are redelivered.
        assert_eq!(take(&mut consumer, 100), Some((5, 10, 2)));
        assert_eq!(take(&mut consumer, 100), None);
        consumer.acknowledge(5, 10, 25).expect("taken");
        assert_eq!(consumer.acked, 20);
        consumer.acknowledge(0, 25, 25).expect("taken");
        assert_eq!((consumer.acked, consumer.ranges.len()), (25, 0));
        assert!(matches!(
            consumer.acknowledge(0, 26, 25),
            Err(Error::Beyond {
                offset: 25,
                next: 25
            })
        ));
    }

    #[test]
    fn a_gap_counts_only_unacknowledged_messages() {
        let mut consumer = shared();
        take(&mut consumer, 0);
        consumer.acknowledge(3, 8, 25).expect("taken");
        consumer.skip_to(5);
        assert_eq!(
            (consumer.skipped, consumer.acked, consumer.pending()),
            (3, 8, 2)
        );
    }

    #[test]
    fn a_redelivery_repeats_the_gap_until_an_acknowledgement() {
        // Earlier releases have stored this record.
        let old = r#"{"acked":0,"shared":true,"next":25,"ranges":[{"from":0,"to":25,"done":false,"member":"m","until_ms":0,"times":1}]}"#;
        let mut consumer: Consumer = serde_json::from_str(old).expect("a record");
        assert_eq!(serde_json::to_string(&consumer).expect("JSON"), old);
        for (now_ms, acked, expected) in [(0, 0, 3), (0, 0, 0), (100, 0, 3), (200, 4, 0)] {
            let stored = serde_json::to_string(&consumer).expect("JSON");
            consumer = serde_json::from_str(&stored).expect("a record");
            consumer.acknowledge(0, acked, 25).expect("taken");
            consumer.skip_to(3);
            let (from, _, _) = take(&mut consumer, now_ms).expect("a late range");
            consumer.keep_gap(from);
            assert_eq!(consumer.skipped, expected);
        }
    }

    #[test]
    fn a_redelivery_respects_the_count() {
        let mut consumer = shared();
        consumer.take("lost", 25, 100, 0, 25).expect("taken");
        for expected in [Some((0, 10, 2)), Some((10, 20, 2)), Some((20, 25, 2)), None] {
            assert_eq!(take(&mut consumer, 100), expected);
        }
        assert_eq!(consumer.pending(), 25);
    }

    #[test]
    fn an_exclusive_consumer_acknowledges_cumulatively() {
        let mut consumer = Consumer {
            shared: false,
            ..shared()
        };
        consumer.acknowledge(7, 8, 25).expect("there");
        assert_eq!(consumer.acked, 8);
        assert!(matches!(
            consumer.acknowledge(3, 4, 25),
            Err(Error::Behind { acked: 8 })
        ));
    }
}
