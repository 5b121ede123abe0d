//! Topics and their durable consumers: `/v1/topics`.

use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::{Json, Key, Text, given, is_default, or_default};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TopicSet {
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "is_default")]
    pub retention: Retention,
}

/// A retention policy. Messages beyond any limit are removed, oldest first. A publication is removed as a whole, and
/// the newest one is always retained.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    /// The maximum number of messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages_max: Option<u64>,
    /// The maximum stored size in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// The maximum age of a message in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_seconds_max: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Topic {
    #[serde(default)]
    pub topic: String,
    pub generation: u64,
    pub first: u64,
    pub next: u64,
    #[serde(default)]
    pub bytes: u64,
    #[serde(default)]
    pub retention: TopicLimits,
}

// The limits of `Retention` in a response, which may gain fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TopicLimits {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_max: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_seconds_max: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TopicPublish<'a> {
    #[serde(borrow)]
    pub messages: Vec<TopicMessage<'a>>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TopicMessage<'a> {
    #[serde(deserialize_with = "or_default", skip_serializing_if = "is_default")]
    pub key: String,
    #[serde(borrow, deserialize_with = "given")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<&'a RawValue>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub value64: Option<Text<'a>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<Text<'a>>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Published")]
pub struct PublishedMessages {
    pub first: u64,
    pub last: u64,
    pub revision: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Message")]
pub struct MessageInfo {
    pub offset: u64,
    #[serde(flatten)]
    pub key: Key,
    #[serde(skip_serializing_if = "Json::is_absent")]
    pub value: Json,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value64: Option<String>,
    pub content_type: String,
    pub time_ms: u64,
    pub generation: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct Messages {
    pub messages: Vec<MessageInfo>,
    pub after: u64,
    pub next: u64,
    pub generation: u64,
    /// The number of messages that retention has removed before the consumer acknowledged them.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum TopicEvent {
    Message {
        #[serde(flatten)]
        message: MessageInfo,
    },
    /// Retention or a deletion has removed messages before their delivery.
    Gone(TopicGap),
}

/// The derived implementation would buffer the message, which its value does not survive.
impl<'de> Deserialize<'de> for TopicEvent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TopicEvent, D::Error> {
        #[derive(Deserialize)]
        struct Tag {
            event: String,
        }
        let json = Box::<RawValue>::deserialize(deserializer)?;
        let json = json.get();
        let event = serde_json::from_str(json).and_then(|Tag { event }| match &event[..] {
            "message" => serde_json::from_str(json).map(|message| TopicEvent::Message { message }),
            "gone" => serde_json::from_str(json).map(TopicEvent::Gone),
            other => Err(serde_json::Error::unknown_variant(
                other,
                &["message", "gone"],
            )),
        });
        event.map_err(D::Error::custom)
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct TopicGap {
    /// The first missing offset.
    pub from: u64,
    /// The offset at which the stream continues.
    pub first: u64,
    pub generation: u64,
    pub recreated: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsumerMake {
    /// The start position: `first`, `last` or an offset.
    #[serde(default, skip_serializing_if = "Json::is_absent")]
    pub from: Json,
    /// Whether each message is delivered to only one of several members.
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "is_default")]
    pub shared: bool,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ConsumerAck {
    /// Acknowledges all messages up to this offset, or only this message for a shared consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsumerSeek {
    pub offset: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsumerFetch {
    /// The name of the fetching member.
    pub member: String,
    /// The maximum number of messages. Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<usize>,
    /// The visibility timeout: the seconds until unacknowledged messages are redelivered. Defaults to 30.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visible: Option<f64>,
    /// The maximum wait for messages, in seconds. Defaults to 0.
    #[serde(default, deserialize_with = "or_default")]
    #[serde(skip_serializing_if = "is_default")]
    pub wait: f64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Consumer {
    pub consumer: String,
    pub shared: bool,
    pub acked: u64,
    pub lag: u64,
    /// The number of messages that retention has removed before the consumer acknowledged them.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped: u64,
    /// For a shared consumer, the number of delivered messages that are not acknowledged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending: Option<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Consumers {
    pub consumers: Vec<Consumer>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConsumerPosition {
    pub acked: u64,
}

// A client that passes the messages on verbatim chooses another `M`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FetchedMessages")]
pub struct FetchedMessages<M = MessageInfo> {
    pub messages: Vec<M>,
    #[serde(default)]
    pub times: u32,
    /// The number of messages that retention has removed before the consumer acknowledged them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skipped: u64,
}
