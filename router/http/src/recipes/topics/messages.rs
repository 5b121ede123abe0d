//! Handlers that publish messages and read pages of them.

use bytes::Bytes;
use caucus_api::limits::PAGE_BYTES_MAX;
use caucus_recipes::topics::{
    self, MESSAGES_MAX, Message, Published, StartOffset, StoredMessage, TopicPage,
};
use http::StatusCode;
use serde_json::value::RawValue;

use super::{begin, generation};
use crate::batch::Text;
use crate::body::{self, or_default};
use crate::call::{HttpCall, check_length};
use crate::json::ObjectWriter;
use crate::media;
use crate::problem::{Problem, invalid};
use crate::reply::{self, Answer};
use crate::value::{self, given};

/// The maximum number of messages per page.
pub(super) const PAGE_MAX: usize = 10_000;
const PAGE_DEFAULT: usize = 100;
/// The maximum length of a message key.
const KEY_BYTES_MAX: usize = 4096;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "TopicPublish")]
pub(super) struct PublishBody<'a> {
    #[serde(borrow)]
    messages: Vec<MessageBody<'a>>,
}

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "TopicMessage")]
struct MessageBody<'a> {
    #[serde(deserialize_with = "or_default")]
    key: String,
    #[serde(borrow, deserialize_with = "given")]
    value: Option<&'a RawValue>,
    value64: Option<Text<'a>>,
    content_type: Option<Text<'a>>,
}

impl MessageBody<'_> {
    fn message(self, body: &Bytes) -> Result<Message, Problem> {
        let named = self.content_type.as_ref().map(|named| &*named.0);
        let (value, content_type) = value::of((self.value, self.value64), named, body)?;
        let key = Bytes::from(self.key);
        check_length("key", key.len(), KEY_BYTES_MAX)?;
        Ok(Message {
            key,
            value,
            content_type: content_type.to_owned(),
        })
    }
}

pub(super) async fn publish_many(call: HttpCall<'_>, topic: &str) -> Result<Answer, Problem> {
    let body = call.payload.read().await?;
    let requested: PublishBody<'_> = body::parse(&body)?;
    if !(1..=MESSAGES_MAX).contains(&requested.messages.len()) {
        return Err(invalid(format!(
            "a publication must have 1 to {MESSAGES_MAX} messages"
        )));
    }
    let messages = requested.messages.into_iter();
    let messages = messages.map(|message| message.message(&body));
    let messages: Result<Vec<Message>, Problem> = messages.collect();
    let name = call.idempotency_key(&body)?;
    let published = topics::publish(call.frontend, topic, messages?, name, call.deadline).await?;
    Ok(published_answer(&published))
}

pub(super) async fn publish_one(call: HttpCall<'_>, topic: &str) -> Result<Answer, Problem> {
    let content_type = call.content_type()?;
    let body = call.payload.read().await?;
    let value = media::checked(content_type, body.clone())?;
    let key = Bytes::copy_from_slice(call.params.get("key").unwrap_or_default());
    check_length("key", key.len(), KEY_BYTES_MAX)?;
    let name = call.idempotency_key(&[&body[..], &[0], &key].concat())?;
    let message = Message {
        key,
        value,
        content_type: content_type.to_owned(),
    };
    let published =
        topics::publish(call.frontend, topic, vec![message], name, call.deadline).await?;
    Ok(published_answer(&published))
}

fn published_answer(published: &Published) -> Answer {
    let mut answer = reply::object_at(published.revision, |object| {
        object.number("first", published.first);
        object.number("last", published.last);
        object.number("revision", published.revision.0);
    });
    *answer.status_mut() = StatusCode::CREATED;
    answer
}

pub(super) async fn page(call: HttpCall<'_>, topic: &str) -> Result<Answer, Problem> {
    let from = begin(call.params)?.unwrap_or(StartOffset::First);
    let limits = page_limits(&call)?;
    let named = generation(&call)?.unwrap_or_default();
    let mut page = topics::page(call.frontend, topic, from, named, limits, call.deadline).await?;
    if let Some(key) = call.params.get("key") {
        page.messages.retain(|stored| stored.message.key == *key);
    }
    Ok(page_answer(&call, &page, 0))
}

/// Returns the maximum number of messages and bytes.
pub(super) fn page_limits(call: &HttpCall<'_>) -> Result<(usize, usize), Problem> {
    let limit = call.params.number("limit", 1..=PAGE_MAX)?;
    Ok((limit.unwrap_or(PAGE_DEFAULT), PAGE_BYTES_MAX))
}

pub(super) fn page_answer(call: &HttpCall<'_>, page: &TopicPage, skipped: u64) -> Answer {
    reply::object_at(call.frontend.highest(), |object| {
        object.objects("messages", &page.messages, write_message);
        object.number("after", page.after);
        object.number("next", page.next);
        object.number("generation", page.generation.0);
        write_skipped(object, skipped);
    })
}

/// Reports the messages that retention has removed before a consumer acknowledged them.
pub(super) fn write_skipped(object: &mut ObjectWriter<'_>, skipped: u64) {
    if skipped > 0 {
        object.number("skipped", skipped);
    }
}

pub(super) fn write_message(object: &mut ObjectWriter<'_>, stored: &StoredMessage) {
    object.number("offset", stored.offset);
    if !stored.message.key.is_empty() {
        object.bytes("key", "key64", &stored.message.key);
    }
    object.typed(&stored.message.content_type, &stored.message.value);
    object.number("time_ms", stored.time_ms);
    object.number("generation", stored.generation.0);
}
