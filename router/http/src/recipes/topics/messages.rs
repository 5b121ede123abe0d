//! Handlers that publish messages and read pages of them.

use bytes::Bytes;
use caucus_api::limits::PAGE_BYTES_MAX;
use caucus_http_types::Key;
use caucus_http_types::topics::{
    self as shown, Messages, PublishedMessages, TopicMessage, TopicPublish,
};
use caucus_recipes::topics::{self, MESSAGES_MAX, Message, StartOffset, StoredMessage, TopicPage};
use http::StatusCode;

use super::{begin, generation};
use crate::body;
use crate::call::{HttpCall, check_length};
use crate::json::value_fields;
use crate::media;
use crate::problem::{Problem, invalid};
use crate::reply::Reply;
use crate::value;

/// The maximum number of messages per page.
pub(super) const PAGE_MAX: usize = 10_000;
const PAGE_DEFAULT: usize = 100;
/// The maximum length of a message key.
const KEY_BYTES_MAX: usize = 4096;

fn checked(message: TopicMessage<'_>, body: &Bytes) -> Result<Message, Problem> {
    let named = message.content_type.as_ref().map(|named| &*named.0);
    let (value, content_type) = value::of((message.value, message.value64), named, body)?;
    let key = Bytes::from(message.key);
    check_length("key", key.len(), KEY_BYTES_MAX)?;
    Ok(Message {
        key,
        value,
        content_type: content_type.to_owned(),
    })
}

pub(super) async fn publish_many(
    call: HttpCall<'_>,
    topic: &str,
) -> Result<Reply<PublishedMessages>, Problem> {
    let body = call.payload.read().await?;
    let requested: TopicPublish<'_> = body::parse(&body)?;
    if !(1..=MESSAGES_MAX).contains(&requested.messages.len()) {
        return Err(invalid(format!(
            "a publication must have 1 to {MESSAGES_MAX} messages"
        )));
    }
    let messages = requested.messages.into_iter();
    let messages = messages.map(|message| checked(message, &body));
    let messages: Result<Vec<Message>, Problem> = messages.collect();
    let name = call.idempotency_key(&body)?;
    let published = topics::publish(call.accessor, topic, messages?, name, call.deadline).await?;
    Ok(shown_publication(&published))
}

pub(super) async fn publish_one(
    call: HttpCall<'_>,
    topic: &str,
) -> Result<Reply<PublishedMessages>, Problem> {
    let content_type = call.content_type()?;
    let body = call.payload.read().await?;
    let value = media::checked(content_type, body.clone())?;
    let key = Bytes::copy_from_slice(call.params.get("key").unwrap_or_default());
    check_length("key", key.len(), KEY_BYTES_MAX)?;
    let name = call.idempotency_key_with_legacy(call.params, &body, &[&body, &[0], &key])?;
    let message = Message {
        key,
        value,
        content_type: content_type.to_owned(),
    };
    let published =
        topics::publish(call.accessor, topic, vec![message], name, call.deadline).await?;
    Ok(shown_publication(&published))
}

fn shown_publication(published: &topics::Published) -> Reply<PublishedMessages> {
    let shown = PublishedMessages {
        first: published.first,
        last: published.last,
        revision: published.revision.0,
    };
    Reply::at(published.revision, &shown).with_status(StatusCode::CREATED)
}

pub(super) async fn page(call: HttpCall<'_>, topic: &str) -> Result<Reply<Messages>, Problem> {
    let from = begin(call.params)?.unwrap_or(StartOffset::First);
    let limits = page_limits(&call)?;
    let named = generation(&call)?.unwrap_or_default();
    let mut page = topics::page(call.accessor, topic, from, named, limits, call.deadline).await?;
    if let Some(key) = call.params.get("key") {
        page.messages.retain(|stored| stored.message.key == *key);
    }
    Ok(shown_page(&call, &page, 0))
}

/// Returns the maximum number of messages and bytes.
pub(super) fn page_limits(call: &HttpCall<'_>) -> Result<(usize, usize), Problem> {
    let limit = call.params.number("limit", 1..=PAGE_MAX)?;
    Ok((limit.unwrap_or(PAGE_DEFAULT), PAGE_BYTES_MAX))
}

pub(super) fn shown_page(call: &HttpCall<'_>, page: &TopicPage, skipped: u64) -> Reply<Messages> {
    let shown = Messages {
        messages: page.messages.iter().map(shown_message).collect(),
        after: page.after,
        next: page.next,
        generation: page.generation.0,
        skipped,
    };
    Reply::at(call.accessor.highest(), &shown)
}

pub(super) fn shown_message(stored: &StoredMessage) -> shown::MessageInfo {
    let message = &stored.message;
    let (value, value64, content_type) = value_fields(&message.content_type, &message.value);
    shown::MessageInfo {
        offset: stored.offset,
        key: match message.key.is_empty() {
            true => Key::default(),
            false => Key::of(&message.key),
        },
        value,
        value64,
        content_type,
        time_ms: stored.time_ms,
        generation: stored.generation.0,
    }
}
