//! Credit-based flow control from group watches to their consumer: each group watch has a bounded share of the queue.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::event::{End, GroupWatchEnd, WatchUpdate};

/// The credits of a group watch. Each credit covers one message or [`CREDIT_BYTES`] of events.
const CREDITS: u32 = 16;
/// The number of event bytes that cost one credit.
pub(crate) const CREDIT_BYTES: usize = 64 << 10;
/// The time after which a stalled consumer's watch is ended.
const STALL_MAX: Duration = Duration::from_secs(30);

/// An update for a watch, with its source group.
#[derive(Debug)]
pub struct WatchMessage {
    /// The watch id chosen by the consumer.
    pub watch: u64,
    /// The source group, or 0 for a merged watch.
    pub group: u32,
    /// The update.
    pub update: WatchUpdate,
    /// The serial number of the watch, which disambiguates a reused watch id.
    pub(crate) serial: u64,
    /// The source group watch, or the generation of a frontier signal.
    pub(crate) from: u64,
    /// Whether the watch ended only because its keys moved, as in [`GroupWatchEnd`].
    pub(crate) has_moved: bool,
    pub(crate) signal: Option<MergeSignal>,
    pub(crate) credit: Option<Credit>,
}

/// The meaning of a message without events that only a merger receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeSignal {
    /// The group watch receives live events from this position, so its group's frontier applies to it.
    Synced,
    /// The group watch receives no live events above this position.
    Unsynced,
    /// The followers of all groups of a shared frontier have reached this position.
    Frontier,
    /// Undecided transactions hold the group at this position, and the group watch may read ahead of it.
    Held,
    /// The group has passed its hold, and has reached this position.
    Released,
}

impl WatchMessage {
    /// Returns the last message of a watch that its consumer ends.
    pub fn ended(watch: u64, end: End) -> WatchMessage {
        WatchMessage {
            watch,
            group: 0,
            update: WatchUpdate::Ended(end),
            serial: 0,
            from: 0,
            has_moved: false,
            signal: None,
            credit: None,
        }
    }
}

/// Returns credits to the group watch when dropped, with the message or later.
#[derive(Debug)]
pub(crate) struct Credit {
    of: Arc<Semaphore>,
    cost: u32,
}

impl Credit {
    /// Whether the group watch has used at least half of its credits.
    pub(crate) fn is_scarce(&self) -> bool {
        self.of.available_permits() <= CREDITS as usize / 2
    }
}

impl Drop for Credit {
    fn drop(&mut self) {
        self.of.add_permits(self.cost as usize);
    }
}

/// The channel from a group watch to its consumer. Credits bound the queued messages of each group watch, so the
/// channel itself is unbounded.
#[derive(Debug, Clone)]
pub(crate) struct WatchSender {
    watch: u64,
    serial: u64,
    /// The id of the group watch.
    from: u64,
    group: u32,
    messages: mpsc::UnboundedSender<WatchMessage>,
    credits: Arc<Semaphore>,
    /// A semaphore without permits, which is closed with the watch.
    open: Arc<Semaphore>,
    /// Whether the consumer is a merger.
    is_merged: bool,
}

/// The result of offering an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Offered {
    Taken,
    /// The consumer is lagging.
    Full,
    /// The consumer is gone.
    Gone,
}

impl WatchSender {
    /// Creates a sender for the given watch id and serial number.
    pub(crate) fn new(
        (watch, serial): (u64, u64),
        group: u32,
        messages: mpsc::UnboundedSender<WatchMessage>,
    ) -> WatchSender {
        WatchSender {
            watch,
            serial,
            from: 0,
            group,
            messages,
            credits: Arc::new(Semaphore::new(CREDITS as usize)),
            open: Arc::new(Semaphore::new(0)),
            is_merged: false,
        }
    }

    /// Sets the id of the source group watch.
    pub(crate) fn of(self, from: u64) -> WatchSender {
        WatchSender { from, ..self }
    }

    /// Marks the consumer as a merger, which receives signals, and may wait indefinitely for other groups.
    pub(crate) fn for_merger(self) -> WatchSender {
        WatchSender {
            is_merged: true,
            ..self
        }
    }

    /// Sends an update without waiting, if enough credits are available.
    pub(crate) fn offer(&self, update: WatchUpdate) -> Offered {
        let cost = cost(&update);
        match self.credits.try_acquire_many(cost) {
            Ok(permits) => permits.forget(),
            Err(_) if self.messages.is_closed() => return Offered::Gone,
            Err(_) => return Offered::Full,
        }
        self.pass(update, cost)
    }

    /// Waits for credits and sends an update. Returns `Full` if the consumer stalls.
    pub(crate) async fn send(&self, update: WatchUpdate) -> Offered {
        let cost = cost(&update);
        let stall_max = if self.is_merged {
            Duration::MAX
        } else {
            STALL_MAX
        };
        let acquired = tokio::select! {
            acquired = timeout(stall_max, self.credits.acquire_many(cost)) => acquired,
            () = self.closed() => return Offered::Gone,
        };
        match acquired {
            Ok(Ok(permits)) => permits.forget(),
            Ok(Err(_)) | Err(_) => return Offered::Full,
        }
        self.pass(update, cost)
    }

    /// Sends a signal if the consumer is a merger. A signal needs no credits.
    pub(crate) fn signal(&self, signal: MergeSignal, through: u64) {
        if self.is_merged {
            let events = Vec::new();
            self.post(
                WatchUpdate::Events { events, through },
                false,
                Some(signal),
                None,
            );
        }
    }

    pub(crate) fn is_merged(&self) -> bool {
        self.is_merged
    }

    /// Whether the consumer has taken all updates, so that it accepts one of any size.
    pub(crate) fn is_drained(&self) -> bool {
        self.credits.available_permits() == CREDITS as usize && !self.is_gone()
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.messages.is_closed()
    }

    /// Records that the consumer has closed this watch, although its other watches may continue.
    pub(crate) fn close(&self) {
        self.open.close();
    }

    /// Waits until the consumer is gone or has closed the watch.
    pub(crate) async fn closed(&self) {
        tokio::select! {
            biased;
            () = self.messages.closed() => {}
            _ = self.open.acquire() => {}
        }
    }

    fn pass(&self, update: WatchUpdate, cost: u32) -> Offered {
        let credit = Credit {
            of: self.credits.clone(),
            cost,
        };
        self.post(update, false, None, Some(credit))
    }

    fn post(
        &self,
        update: WatchUpdate,
        has_moved: bool,
        signal: Option<MergeSignal>,
        credit: Option<Credit>,
    ) -> Offered {
        let message = WatchMessage {
            watch: self.watch,
            serial: self.serial,
            from: self.from,
            has_moved,
            group: self.group,
            update,
            signal,
            credit,
        };
        match self.messages.send(message) {
            Ok(()) => Offered::Taken,
            Err(_) => Offered::Gone,
        }
    }

    /// Sends the final message, which needs no credits. Called once per group watch.
    pub(crate) fn end(&self, ending: impl Into<GroupWatchEnd>) {
        let GroupWatchEnd { end, has_moved } = ending.into();
        // The send fails only if the consumer is gone.
        self.post(WatchUpdate::Ended(end), has_moved, None, None);
    }
}

fn cost(update: &WatchUpdate) -> u32 {
    let WatchUpdate::Events { events, .. } = update else {
        return 1;
    };
    let bytes: usize = events.iter().map(|event| event.size()).sum();
    let cost = 1 + bytes / CREDIT_BYTES;
    u32::try_from(cost).unwrap_or(CREDITS).min(CREDITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fan_out::event::End;

    fn sample_update() -> WatchUpdate {
        WatchUpdate::Events {
            events: Vec::new(),
            through: 1,
        }
    }

    #[tokio::test]
    async fn group_watch_is_limited_to_its_credits() {
        let (messages, mut queue) = mpsc::unbounded_channel();
        let group_watch = WatchSender::new((1, 1), 2, messages.clone());
        let other = WatchSender::new((3, 2), 2, messages);
        for _ in 0..CREDITS {
            assert_eq!(group_watch.offer(sample_update()), Offered::Taken);
        }
        assert_eq!(group_watch.offer(sample_update()), Offered::Full);
        let mut sending = std::pin::pin!(group_watch.send(sample_update()));
        assert!(futures::poll!(&mut sending).is_pending());
        assert_eq!(other.offer(sample_update()), Offered::Taken);
        assert_eq!(queue.recv().await.unwrap().update, sample_update());
        assert_eq!(sending.await, Offered::Taken);
        group_watch.end(End::Lagging { resume: 2 });
        drop(queue);
        assert_eq!(group_watch.offer(sample_update()), Offered::Gone);
        assert_eq!(group_watch.send(sample_update()).await, Offered::Gone);
    }
}
