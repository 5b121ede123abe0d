//! Handlers for durable consumers.

use std::time::Duration;

use caucus_recipes::topics::{self, Consumer, Error, MESSAGES_MAX, StartOffset};
use http::{Method, StatusCode};
use serde_json::Value;
use tokio::time::Instant;

use super::begin_of;
use super::messages::{PAGE_MAX, read_page, write_message};
use crate::body::or_default;
use crate::call::{self, HttpCall, TIMEOUT, check_count, wait};
use crate::json::ObjectWriter;
use crate::problem::{Problem, invalid};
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

pub(super) const PAGE_PARAMS: &[&str] = &["timeout", "limit"];

pub(super) async fn list(call: HttpCall<'_>, topic: &str) -> Result<Answer, Problem> {
    let deadline = call.accept("GET")?;
    let (consumers, next) = topics::consumers(call.frontend, topic, deadline).await?;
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
    if consumer.shared {
        object.number("pending", consumer.pending());
    }
}

pub(super) async fn one(
    mut call: HttpCall<'_>,
    topic: &str,
    name: &str,
) -> Result<Answer, Problem> {
    let deadline = call.deadline(&call.params(TIMEOUT)?)?;
    let frontend = call.frontend;
    match *call.method() {
        Method::GET => {
            let (consumer, next) = topics::consumer(frontend, topic, name, deadline).await?;
            Ok(shown(&call, name, &consumer, next))
        }
        Method::PUT => {
            let (requested, _) = call.json::<ConsumerBody>().await?;
            let from = match &requested.from {
                Value::Null => StartOffset::First,
                Value::String(text) => begin_of(text.as_bytes())?,
                other => begin_of(other.to_string().as_bytes())?,
            };
            let made =
                topics::create_consumer(frontend, topic, name, from, requested.shared, deadline);
            let (consumer, next) = made.await?;
            let mut answer = shown(&call, name, &consumer, next);
            *answer.status_mut() = StatusCode::CREATED;
            Ok(answer)
        }
        Method::DELETE => {
            topics::remove_consumer(frontend, topic, name, deadline).await?;
            Ok(reply::empty(StatusCode::NO_CONTENT))
        }
        _ => Err(Problem::method_not_allowed("GET, PUT, DELETE")),
    }
}

fn shown(call: &HttpCall<'_>, name: &str, consumer: &Consumer, next: u64) -> Answer {
    reply::object_at(call.frontend.highest(), |object| {
        write_consumer(object, name, consumer, next);
    })
}

/// Dispatches the operations of a consumer.
pub(super) async fn work(
    call: HttpCall<'_>,
    topic: &str,
    name: &str,
    what: &str,
) -> Result<Answer, Problem> {
    match what {
        "messages" => messages(call, topic, name).await,
        "ack" => ack(call, topic, name).await,
        "seek" => seek(call, topic, name).await,
        "fetch" => fetch(call, topic, name).await,
        _ => Err(call.no_route()),
    }
}

async fn messages(call: HttpCall<'_>, topic: &str, name: &str) -> Result<Answer, Problem> {
    call.only("GET")?;
    let (params, deadline) = call.query(PAGE_PARAMS)?;
    let limit = params.number("limit", 1..=PAGE_MAX)?;
    let (consumer, _) = topics::consumer(call.frontend, topic, name, deadline).await?;
    if consumer.shared {
        return Err(Error::Kind("a shared consumer must use `fetch`").into());
    }
    let from = StartOffset::Offset(consumer.acked);
    read_page(&call, topic, from, limit, None, deadline).await
}

async fn ack(mut call: HttpCall<'_>, topic: &str, name: &str) -> Result<Answer, Problem> {
    let (requested, _, deadline) = call.post::<AckBody>().await?;
    let range = match (requested.offset, requested.from, requested.to) {
        (Some(offset), None, None) => (offset, offset.saturating_add(1)),
        (None, Some(from), Some(to)) if from <= to => (from, to.saturating_add(1)),
        _ => {
            return Err(invalid(
                "specify either `offset`, or an inclusive range with `from` and `to`",
            ));
        }
    };
    let consumer = topics::ack(call.frontend, topic, name, range, deadline).await?;
    Ok(acked(&call, &consumer))
}

async fn seek(mut call: HttpCall<'_>, topic: &str, name: &str) -> Result<Answer, Problem> {
    let (requested, _, deadline) = call.post::<SeekBody>().await?;
    let consumer = topics::seek(call.frontend, topic, name, requested.offset, deadline).await?;
    Ok(acked(&call, &consumer))
}

fn acked(call: &HttpCall<'_>, consumer: &Consumer) -> Answer {
    reply::object_at(call.frontend.highest(), |object| {
        object.number("acked", consumer.acked);
    })
}

async fn fetch(mut call: HttpCall<'_>, topic: &str, name: &str) -> Result<Answer, Problem> {
    call.only("POST")?;
    call.params(TIMEOUT)?;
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
    let fetched = topics::fetch(call.frontend, topic, name, request, until).await?;
    Ok(reply::object_at(call.frontend.highest(), |object| {
        object.objects("messages", &fetched.messages, write_message);
        object.number("times", u64::from(fetched.times));
    }))
}
