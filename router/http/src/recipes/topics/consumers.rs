//! Handlers for durable consumers.

use std::time::Duration;

use caucus_recipes::topics::{self, Consumer, MESSAGES_MAX, StartOffset};
use http::StatusCode;
use serde_json::Value;
use tokio::time::Instant;

use super::messages::{page_answer, page_limits, write_message, write_skipped};
use super::{begin_of, generation};
use crate::body::or_default;
use crate::call::{self, HttpCall, TIMEOUT, check_count, wait};
use crate::contract::ClientDisconnect;
use crate::json::ObjectWriter;
use crate::problem::{Code, Problem, invalid};
use crate::reply::{self, Answer};

/// The maximum visibility timeout in seconds.
const VISIBLE_S_MAX: f64 = 43_200.0;
const VISIBLE_S_DEFAULT: f64 = 30.0;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ConsumerMake")]
pub(super) struct ConsumerBody {
    /// The start position: `first`, `last` or an offset.
    #[serde(default)]
    from: Value,
    /// Whether each message is delivered to only one of several members.
    #[serde(default, deserialize_with = "or_default")]
    shared: bool,
}

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ConsumerAck")]
pub(super) struct AckBody {
    /// Acknowledges all messages up to this offset, or only this message for a shared consumer.
    offset: Option<u64>,
    from: Option<u64>,
    to: Option<u64>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ConsumerSeek")]
pub(super) struct SeekBody {
    offset: u64,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ConsumerFetch")]
pub(super) struct FetchBody {
    /// The name of the fetching member.
    member: String,
    /// The maximum number of messages. Defaults to 1.
    #[serde(default)]
    count: Option<usize>,
    /// The visibility timeout: the seconds until unacknowledged messages are redelivered. Defaults to 30.
    #[serde(default)]
    visible: Option<f64>,
    /// The maximum wait for messages, in seconds.
    #[serde(default, deserialize_with = "or_default")]
    wait: f64,
}

pub(super) async fn list(call: HttpCall<'_>, topic: &str) -> Result<Answer, Problem> {
    let (consumers, next) = topics::consumers(call.frontend, topic, call.deadline).await?;
    Ok(reply::object_at(call.frontend.highest(), |object| {
        object.objects("consumers", &consumers, |object, (name, consumer)| {
            write_consumer(object, name, consumer, next);
        });
    }))
}

fn write_consumer(object: &mut ObjectWriter<'_>, name: &str, consumer: &Consumer, next: u64) {
    object.text("consumer", name);
    object.boolean("shared", consumer.shared);
    object.number("acked", consumer.acked);
    object.number("lag", consumer.lag(next));
    write_skipped(object, consumer.skipped);
    if consumer.shared {
        object.number("pending", consumer.pending());
    }
}

pub(super) async fn get(call: HttpCall<'_>, topic: &str, name: &str) -> Result<Answer, Problem> {
    let (consumer, next) = topics::consumer(call.frontend, topic, name, call.deadline).await?;
    Ok(shown(&call, name, &consumer, next))
}

pub(super) async fn create(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Answer, Problem> {
    let (ConsumerBody { from, shared }, _) = call.json().await?;
    let from = match from {
        Value::Null => StartOffset::First,
        Value::String(text) => begin_of(text.as_bytes())?,
        other => begin_of(other.to_string().as_bytes())?,
    };
    let created = topics::create_consumer(call.frontend, topic, name, from, shared, call.deadline);
    let (consumer, next) = created.await?;
    let mut answer = shown(&call, name, &consumer, next);
    *answer.status_mut() = StatusCode::CREATED;
    Ok(answer)
}

pub(super) async fn remove(call: HttpCall<'_>, topic: &str, name: &str) -> Result<Answer, Problem> {
    topics::remove_consumer(call.frontend, topic, name, call.deadline).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

fn shown(call: &HttpCall<'_>, name: &str, consumer: &Consumer, next: u64) -> Answer {
    reply::object_at(call.frontend.highest(), |object| {
        write_consumer(object, name, consumer, next);
    })
}

pub(super) async fn messages(
    call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Answer, Problem> {
    let limits = page_limits(&call)?;
    let read = topics::unacknowledged(call.frontend, topic, name, limits, call.deadline);
    let (page, skipped) = read.await?;
    Ok(page_answer(&call, &page, skipped))
}

pub(super) async fn ack(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Answer, Problem> {
    let (requested, _) = call.json::<AckBody>().await?;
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
        topics::ack(call.frontend, topic, name, range, generation, call.deadline).await?;
    Ok(acked(&call, &consumer))
}

pub(super) async fn seek(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Answer, Problem> {
    let (SeekBody { offset }, _) = call.json().await?;
    let generation = generation(&call)?.unwrap_or_default();
    let consumer = topics::seek(
        call.frontend,
        topic,
        name,
        offset,
        generation,
        call.deadline,
    )
    .await?;
    Ok(acked(&call, &consumer))
}

fn acked(call: &HttpCall<'_>, consumer: &Consumer) -> Answer {
    reply::object_at(call.frontend.highest(), |object| {
        object.number("acked", consumer.acked);
    })
}

pub(super) async fn fetch(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Answer, Problem> {
    // For compatibility, an invalid timeout selects the default.
    let timeout = call.timeout(&call.parse(TIMEOUT)?);
    let timeout = timeout.unwrap_or(call.frontend.options().timeout);
    let (requested, _) = call.json::<FetchBody>().await?;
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
    let fetched = topics::fetch(call.frontend, topic, name, request, waiting, timeout).await?;
    if fetched.messages.is_empty() && disconnect.is_cancelled() {
        // An error is not recorded, so a retry waits for messages again.
        return Err(Problem::new(
            Code::Unavailable,
            "the client has disconnected",
        ));
    }
    Ok(reply::object_at(call.frontend.highest(), |object| {
        object.objects("messages", &fetched.messages, write_message);
        object.number("times", u64::from(fetched.times));
        write_skipped(object, fetched.skipped);
    }))
}
