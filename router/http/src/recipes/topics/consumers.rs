//! Handlers for durable consumers.

use std::time::Duration;

use caucus_http_types::topics::{
    self as shown, ConsumerAck, ConsumerFetch, ConsumerMake, ConsumerPosition, ConsumerSeek,
    Consumers, FetchedMessages, Messages,
};
use caucus_recipes::topics::{self, Consumer, MESSAGES_MAX, StartOffset};
use http::StatusCode;
use tokio::time::Instant;

use super::messages::{page_limits, shown_message, shown_page};
use super::{begin_of, generation};
use crate::call::{self, HttpCall, check_count, wait};
use crate::problem::{Code, Problem, invalid};
use crate::reply::{self, FullResponse, Reply};
use crate::retries::ClientDisconnect;

/// The maximum visibility timeout in seconds.
const VISIBLE_S_MAX: f64 = 43_200.0;
const VISIBLE_S_DEFAULT: f64 = 30.0;

pub(super) async fn list(call: HttpCall<'_>, topic: &str) -> Result<Reply<Consumers>, Problem> {
    let (consumers, next) = topics::consumers(call.accessor, topic, call.deadline).await?;
    let consumers = consumers
        .iter()
        .map(|(name, it)| shown(name, it, next))
        .collect();
    Ok(Reply::at(call.accessor.highest(), &Consumers { consumers }))
}

fn shown(name: &str, consumer: &Consumer, next: u64) -> shown::Consumer {
    shown::Consumer {
        consumer: name.to_owned(),
        shared: consumer.shared,
        acked: consumer.acked,
        lag: consumer.lag(next),
        skipped: consumer.skipped,
        pending: consumer.shared.then(|| consumer.pending()),
    }
}

pub(super) async fn get(
    call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Reply<shown::Consumer>, Problem> {
    let (consumer, next) = topics::consumer(call.accessor, topic, name, call.deadline).await?;
    let consumer = shown(name, &consumer, next);
    Ok(Reply::at(call.accessor.highest(), &consumer))
}

pub(super) async fn create(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Reply<shown::Consumer>, Problem> {
    let (ConsumerMake { from, shared }, _) = call.json().await?;
    let from = match from.get() {
        None | Some("null") => StartOffset::First,
        Some(json) => {
            let text: Option<String> = serde_json::from_str(json).ok();
            begin_of(text.as_deref().unwrap_or(json).as_bytes())?
        }
    };
    let created = topics::create_consumer(call.accessor, topic, name, from, shared, call.deadline);
    let (consumer, next) = created.await?;
    let reply = Reply::at(call.accessor.highest(), &shown(name, &consumer, next));
    Ok(reply.with_status(StatusCode::CREATED))
}

pub(super) async fn remove(
    call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<FullResponse, Problem> {
    topics::remove_consumer(call.accessor, topic, name, call.deadline).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn messages(
    call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Reply<Messages>, Problem> {
    let limits = page_limits(&call)?;
    let read = topics::unacknowledged(call.accessor, topic, name, limits, call.deadline);
    let (page, skipped) = read.await?;
    Ok(shown_page(&call, &page, skipped))
}

pub(super) async fn ack(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Reply<ConsumerPosition>, Problem> {
    let (requested, _) = call.json::<ConsumerAck>().await?;
    let range = match (requested.offset, requested.from, requested.to) {
        (Some(offset), None, None) => (offset, offset.saturating_add(1)),
        (None, Some(from), Some(to)) if from <= to => (from, to.saturating_add(1)),
        _ => {
            return Err(invalid(
                "specify either `offset`, or an inclusive range with `from` and `to`",
            ));
        }
    };
    let generation = generation(&call)?.unwrap_or_default();
    let consumer =
        topics::ack(call.accessor, topic, name, range, generation, call.deadline).await?;
    Ok(acked(&call, &consumer))
}

pub(super) async fn seek(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Reply<ConsumerPosition>, Problem> {
    let (ConsumerSeek { offset }, _) = call.json().await?;
    let generation = generation(&call)?.unwrap_or_default();
    let consumer = topics::seek(
        call.accessor,
        topic,
        name,
        offset,
        generation,
        call.deadline,
    )
    .await?;
    Ok(acked(&call, &consumer))
}

fn acked(call: &HttpCall<'_>, consumer: &Consumer) -> Reply<ConsumerPosition> {
    let acked = consumer.acked;
    Reply::at(call.accessor.highest(), &ConsumerPosition { acked })
}

pub(super) async fn fetch(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Reply<FetchedMessages>, Problem> {
    let timeout = call.timeout(call.params)?;
    let (requested, _) = call.json::<ConsumerFetch>().await?;
    call::check_name(&requested.member)?;
    let count = requested.count.unwrap_or(1);
    check_count("count", count, MESSAGES_MAX)?;
    let seconds = requested.visible.unwrap_or(VISIBLE_S_DEFAULT);
    let visible = Duration::try_from_secs_f64(seconds).ok();
    let visible = visible.filter(|_| (0.1..=VISIBLE_S_MAX).contains(&seconds));
    let visible = visible.ok_or_else(|| {
        invalid(format!(
            "`visible` must be a number of seconds from 0.1 to {VISIBLE_S_MAX}"
        ))
    })?;
    let until = Instant::now() + wait(requested.wait)?;
    let request = (&requested.member[..], count as u64, visible);
    let disconnect = ClientDisconnect::of(call.parts).0;
    let waiting = (until, &disconnect);
    let fetched = topics::fetch(call.accessor, topic, name, request, waiting, timeout).await?;
    if fetched.messages.is_empty() && disconnect.is_cancelled() {
        // An error is not recorded, so a retry waits for messages again.
        return Err(Problem::new(
            Code::Unavailable,
            "the client has disconnected",
        ));
    }
    let fetched = FetchedMessages {
        messages: fetched.messages.iter().map(shown_message).collect(),
        times: fetched.times,
        skipped: fetched.skipped,
    };
    Ok(Reply::at(call.accessor.highest(), &fetched))
}
