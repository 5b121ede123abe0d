//! Subscriptions, which deliver each message or report the gap.

use std::collections::VecDeque;

use caucus_access::{Accessor, Watches};
use caucus_planted as planted;
use caucus_router::watch::{End, WatchUpdate};
use tokio::time::Instant;

use super::batch::{Batch, StoredMessage};
use super::view::{TopicGeneration, TopicView};
use super::{Error, StartOffset, inside, offset_of};
use crate::mirror::{ended, prefix_range, watch_after};

/// The number of messages after which a catch-up read takes no further publication.
const READ_AHEAD: usize = 1000;
/// The maximum number of messages per delivery. Its caller encodes them without yielding, which delays all other requests.
const DELIVERY_MAX: usize = 250;

/// The position of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicPosition {
    /// The generation in which the offset is valid.
    pub generation: TopicGeneration,
    /// The offset.
    pub offset: u64,
}

/// An item of a subscription.
#[derive(Debug, Clone, PartialEq)]
pub enum TopicDelivery {
    /// Consecutive messages.
    Messages(Vec<StoredMessage>),
    /// The next message is not the expected one.
    Gap {
        /// The expected offset.
        from: u64,
        /// The position of the next message.
        to: TopicPosition,
        /// Whether the offsets have restarted, so that the size of the gap is unknown.
        is_recreated: bool,
    },
}

impl TopicPosition {
    /// Takes the messages that continue from this position, or else moves to the first message and returns the gap.
    fn advance(&mut self, ahead: &mut VecDeque<StoredMessage>) -> Option<TopicDelivery> {
        let StoredMessage {
            generation, offset, ..
        } = *ahead.front()?;
        let (from, to) = (self.offset, TopicPosition { generation, offset });
        let is_recreated = self.generation.check(generation).is_err() || offset < from;
        *self = to;
        if is_recreated || offset > from {
            return Some(TopicDelivery::Gap {
                from,
                to,
                is_recreated,
            });
        }
        let expected = ahead.iter().zip(offset..u64::MAX);
        let run = expected.take_while(|(it, at)| it.generation == generation && it.offset == *at);
        let count = run.take(DELIVERY_MAX).count();
        self.offset += count as u64;
        Some(TopicDelivery::Messages(ahead.drain(..count).collect()))
    }
}

/// Delivers all messages from an offset onward, once each and in order.
pub struct Subscription {
    accessor: Accessor,
    topic: String,
    /// The position that the client expects next.
    position: TopicPosition,
    stage: Stage,
    ahead: VecDeque<StoredMessage>,
}

enum Stage {
    /// Waiting for a new view in which to catch up.
    Restart,
    /// Reading the messages of a view from an offset.
    CatchUp(TopicView, u64),
    /// Watching for later publications, with the generation of the last one.
    Follow(Box<Watches>, TopicGeneration),
}

impl Stage {
    fn catch_up(view: TopicView, position: TopicPosition, restart_at: u64) -> Stage {
        let is_valid = position.generation.check(view.generation).is_ok();
        let offset = if is_valid {
            position.offset
        } else {
            restart_at
        };
        Stage::CatchUp(view, offset.max(view.retention.first))
    }
}

impl Subscription {
    /// Opens a subscription at `from`, which must be retained.
    pub async fn open(
        accessor: &Accessor,
        topic: &str,
        from: StartOffset,
        deadline: Instant,
    ) -> Result<Subscription, Error> {
        let view = TopicView::read(accessor, topic, deadline).await?;
        let (generation, offset) = (view.generation, view.resolve(from)?);
        let position = TopicPosition { generation, offset };
        Ok(Subscription::new(
            accessor,
            topic,
            position,
            Stage::CatchUp(view, offset),
        ))
    }

    /// Continues at a position, or with a gap if that position is gone. Another generation is read from `restart_at`.
    pub async fn resume(
        accessor: &Accessor,
        topic: &str,
        mut position: TopicPosition,
        restart_at: u64,
        deadline: Instant,
    ) -> Result<Subscription, Error> {
        let view = TopicView::read(accessor, topic, deadline).await?;
        if position.generation.check(view.generation).is_ok()
            || planted::is(planted::TOPIC_GAP_HIDDEN)
        {
            position.generation = view.generation;
            let (offset, next) = (position.offset, view.next);
            if offset > next {
                return Err(Error::Beyond { offset, next });
            }
        }
        let stage = Stage::catch_up(view, position, restart_at);
        Ok(Subscription::new(accessor, topic, position, stage))
    }

    fn new(accessor: &Accessor, topic: &str, position: TopicPosition, stage: Stage) -> Self {
        Subscription {
            accessor: accessor.clone(),
            topic: topic.to_owned(),
            position,
            stage,
            ahead: VecDeque::new(),
        }
    }

    /// Returns the position after all deliveries so far.
    pub fn position(&self) -> TopicPosition {
        self.position
    }

    /// Returns the next available messages, or the gap before them. This method is cancellation safe.
    pub async fn next(&mut self) -> Result<TopicDelivery, Error> {
        if self.ahead.len() >= DELIVERY_MAX {
            tokio::task::yield_now().await;
        }
        loop {
            if let Some(delivery) = self.position.advance(&mut self.ahead) {
                return Ok(delivery);
            }
            match self.step().await {
                Err(error) if error.is_compacted() => self.stage = Stage::Restart,
                stepped => stepped?,
            }
        }
    }

    /// Awaits one call, and changes the state only afterwards.
    async fn step(&mut self) -> Result<(), Error> {
        let (accessor, topic) = (&self.accessor, self.topic.as_str());
        let deadline = Instant::now() + accessor.options().timeout;
        match &mut self.stage {
            Stage::Restart => {
                let view = TopicView::read(accessor, topic, deadline).await?;
                self.stage = Stage::catch_up(view, self.position, 0);
            }
            Stage::CatchUp(view, offset) if *offset < view.next => {
                let read = view.batches(accessor, topic, *offset, READ_AHEAD, deadline);
                let messages = read.await?;
                *offset = messages.last().map_or(view.next, |last| last.offset + 1);
                self.ahead.extend(messages);
            }
            Stage::CatchUp(view, _) => {
                let range = prefix_range(&inside(topic, "m/"));
                let watches = watch_after(accessor, range, view.revision, deadline).await?;
                self.stage = Stage::Follow(Box::new(watches), view.generation);
            }
            Stage::Follow(watches, generation) => match watches.next().await.update {
                WatchUpdate::Events { events, .. } => {
                    for event in events {
                        let first = offset_of(topic, &event.key);
                        let (Some(first), Some(record)) = (first, &event.record) else {
                            continue;
                        };
                        if first == 0 {
                            // This publication has created the counter.
                            *generation = TopicGeneration(event.revision);
                        }
                        let batch = Batch::read(&record.value, first)?;
                        self.ahead.extend(batch.from(*generation, first, first));
                    }
                }
                // Messages outlive the store's history, so read the missed ones again.
                WatchUpdate::Ended(End::Compacted { .. } | End::Lagging { .. } | End::Stalled) => {
                    self.stage = Stage::Restart;
                }
                WatchUpdate::Ended(end @ (End::Denied(_) | End::Refused(_))) => {
                    return Err(ended(end).into());
                }
            },
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_discontinuity_is_a_gap() {
        let read = [(5, 0), (5, 1), (5, 4), (8, 5), (9, 0)];
        let mut ahead = VecDeque::from(read.map(|(generation, offset)| StoredMessage {
            generation: TopicGeneration(generation),
            offset,
            time_ms: 0,
            message: Default::default(),
        }));
        let mut position = TopicPosition {
            generation: TopicGeneration::ANY,
            offset: 0,
        };
        let seen = std::iter::from_fn(|| position.advance(&mut ahead)).map(|it| match it {
            TopicDelivery::Messages(messages) => messages.len().to_string(),
            TopicDelivery::Gap {
                from,
                to,
                is_recreated,
            } => format!("{from}..{} {is_recreated}", to.offset),
        });
        let expected = ["2", "2..4 false", "1", "5..5 true", "1", "6..0 true", "1"];
        assert_eq!(Vec::from_iter(seen), expected);
    }
}
