//! Streams subscriptions over HTTP.

use bytes::Bytes;
use caucus_http_types::topics::{TopicEvent, TopicGap};
use caucus_recipes::topics::{
    self, Error, StartOffset, StoredMessage, Subscription, TopicDelivery, TopicPosition,
};

use super::messages::shown_message;
use super::{begin, generation};
use crate::call::HttpCall;
use crate::frames::{self, Frames, MessageSource, StreamPosition};
use crate::problem::Problem;
use crate::reply::Streamed;

pub(super) async fn begin_as(
    call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Streamed, Problem> {
    let (consumer, _) = topics::consumer(call.accessor, topic, name, call.deadline).await?;
    if consumer.shared {
        let why = "a shared consumer must use `fetch`";
        return Err(Error::Kind(why).into());
    }
    let stored = consumer.acked - consumer.skipped;
    let position = TopicPosition {
        generation: generation(&call)?.unwrap_or(consumer.generation),
        offset: resumed(&call)?.unwrap_or(stored),
    };
    let subscription =
        Subscription::resume(call.accessor, topic, position, stored, call.deadline).await?;
    Ok(stream(&call, subscription))
}

pub(super) async fn begin_at(call: HttpCall<'_>, topic: &str) -> Result<Streamed, Problem> {
    let from = begin(call.params)?.unwrap_or(StartOffset::Last);
    let (resumed, generation) = (resumed(&call)?, generation(&call)?);
    let subscription = match (resumed, from, generation) {
        (Some(offset), _, _) | (None, StartOffset::Offset(offset), Some(_)) => {
            let generation = generation.unwrap_or_default();
            let position = TopicPosition { generation, offset };
            Subscription::resume(call.accessor, topic, position, 0, call.deadline).await?
        }
        (None, _, _) => Subscription::open(call.accessor, topic, from, call.deadline).await?,
    };
    Ok(stream(&call, subscription))
}

/// Returns the offset after the last message that a resuming client received. The ID -1 precedes offset 0.
fn resumed(call: &HttpCall<'_>) -> Result<Option<u64>, Problem> {
    let id = call.parts.headers.get(frames::LAST_EVENT_ID);
    if id.is_some_and(|id| id == "-1") {
        return Ok(Some(0));
    }
    Ok(frames::last_event_id(call.parts)?.map(|last| last + 1))
}

fn stream(call: &HttpCall<'_>, subscription: Subscription) -> Streamed {
    let subscribed = Subscribed {
        subscription,
        key: call.params.get("key").map(Bytes::copy_from_slice),
    };
    let frames = Frames::requested(call.parts);
    frames::respond(
        frames,
        None,
        call.shutdown,
        call.accessor.until_unreadable_or_lapsed(),
        subscribed,
    )
}

/// A stream of messages. A `gone` event reports messages that retention or a deletion removed before delivery.
struct Subscribed {
    subscription: Subscription,
    /// Delivers only messages with this key.
    key: Option<Bytes>,
}

impl MessageSource for Subscribed {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let messages = match self.subscription.next().await? {
            TopicDelivery::Messages(messages) => messages,
            TopicDelivery::Gap {
                from,
                to,
                is_recreated,
            } => {
                let gap = TopicGap {
                    from,
                    first: to.offset,
                    generation: to.generation.0,
                    recreated: is_recreated,
                };
                frames.send(None, &TopicEvent::Gone(gap));
                return Ok(());
            }
        };
        let key = self.key.as_ref();
        let is_wanted = |stored: &&StoredMessage| key.is_none_or(|key| stored.message.key == *key);
        for stored in messages.iter().filter(is_wanted) {
            let message = shown_message(stored);
            frames.send(Some(stored.offset), &TopicEvent::Message { message });
        }
        Ok(())
    }

    fn position(&self) -> Option<StreamPosition> {
        let TopicPosition { generation, offset } = self.subscription.position();
        let id = i64::try_from(offset).ok()? - 1;
        let generation = Some(generation.0);
        Some(StreamPosition { id, generation })
    }
}
