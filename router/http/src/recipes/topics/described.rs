//! The operations of topics.

use serde_json::{Value, json};

use super::{TopicBody, consumers, messages, stream};
use crate::call::TIMEOUT;
use crate::openapi::{self, ObjectSchema, Operation, fields, message, text};
use crate::problem::Code;
use crate::recipes::listing;

pub(crate) fn operations() -> Vec<Operation> {
    let mut operations = of_topics();
    operations.extend(of_messages());
    operations.extend(of_consumers());
    operations.extend(of_their_work());
    operations
}

fn of_topics() -> Vec<Operation> {
    const TOPIC: &str = "/v1/topics/{topic}";
    let retention = fields().numbers("messages_max? bytes_max? age_seconds_max?");
    let status = || {
        let status = fields()
            .texts("topic")
            .numbers("generation first next bytes");
        status.has("retention", retention.clone()).named("Topic")
    };
    vec![
        listing::operation("list_topics", "/v1/topics", "topic", "topics"),
        openapi::get(
            "get_topic",
            TOPIC,
            "Returns a topic's offsets and retention policy",
        )
        .handler(super::show)
        .query(TIMEOUT)
        .gives(200, status()),
        openapi::put("set_topic", TOPIC, "Sets a topic's retention policy")
            .conditional()
            .handler(super::set)
            .query(TIMEOUT)
            .takes::<TopicBody>()
            .gives(200, status()),
        openapi::delete("delete_topic", TOPIC, "Removes a topic with its consumers")
            .idempotency(openapi::IdempotencyUse::AtMostOnce)
            .handler(super::remove)
            .query(TIMEOUT)
            .done(),
    ]
}

fn stored() -> ObjectSchema {
    let stored = fields().numbers("offset time_ms generation");
    stored.key().value()
}

fn page() -> Value {
    let page = fields().list("messages", stored().named("Message"));
    page.numbers("after next generation skipped?")
        .named("Messages")
}

/// Returns the stream messages of both subscribe routes.
fn stream_messages() -> [Value; 2] {
    let gone = fields()
        .numbers("from first generation")
        .booleans("recreated");
    [message("message", stored()), message("gone", gone)]
}

/// Describes the `from` parameter, the first offset to read.
fn from(operation: Operation) -> Operation {
    operation.param("from", text(), "`first`, `last` or an offset")
}

fn of_messages() -> Vec<Operation> {
    const MESSAGES: &str = "/v1/topics/{topic}/messages";
    let (one, subscribe) = ("/v1/topics/{topic}/message", "/v1/topics/{topic}/subscribe");
    let published = || fields().numbers("first last revision").named("Published");
    let read = openapi::get("read_messages", MESSAGES, "Reads a page of messages")
        .handler(messages::page)
        .in_generation()
        .query(&["timeout", "from", "limit", "key"])
        .limit(messages::PAGE_MAX, "messages per page");
    let subscribe = openapi::get("subscribe", subscribe, "Streams messages")
        .handler(stream::begin_at)
        .in_generation()
        .query(&["timeout", "from", "key"])
        .resumed();
    vec![
        from(read).gives(200, page()).fails(OFFSETS),
        openapi::post(
            "publish_messages",
            MESSAGES,
            "Publishes a batch of messages atomically",
        )
        .handler(messages::publish_many)
        .query(TIMEOUT)
        .takes::<messages::PublishBody<'_>>()
        .example(json!({ "messages": [{ "value": "hello" }, { "key": "a", "value": 7 }] }))
        .named()
        .gives(201, published())
        .fails(&[Code::BadContentType]),
        openapi::post("publish_message", one, "Publishes the body as one message")
            .handler(messages::publish_one)
            .query(&["timeout", "key"])
            .takes_value()
            .named()
            .gives(201, published()),
        from(subscribe).streams(stream_messages()).fails(OFFSETS),
    ]
}

const OFFSETS: &[Code] = &[Code::BeyondEnd, Code::OffsetGone];

fn consumer() -> ObjectSchema {
    let consumer = fields().texts("consumer").booleans("shared");
    consumer.numbers("acked lag pending? skipped?")
}

fn of_consumers() -> Vec<Operation> {
    const CONSUMER: &str = "/v1/topics/{topic}/consumers/{consumer}";
    let all = fields().list("consumers", consumer().named("Consumer"));
    let operations = [
        openapi::get(
            "list_consumers",
            "/v1/topics/{topic}/consumers",
            "Lists durable consumers",
        )
        .handler(consumers::list)
        .gives(200, all),
        openapi::get("get_consumer", CONSUMER, "Returns a consumer's progress")
            .handler(consumers::get)
            .gives(200, consumer().named("Consumer"))
            .fails(&[Code::NoConsumer]),
        openapi::put("make_consumer", CONSUMER, "Creates a durable consumer")
            .preconditions(openapi::PreconditionUse::Absent)
            .handler(consumers::create)
            .takes::<consumers::ConsumerBody>()
            .example(json!({ "from": "first" }))
            .gives(201, consumer().named("Consumer"))
            .fails(&[Code::Exists])
            .fails(OFFSETS),
        openapi::delete("delete_consumer", CONSUMER, "Removes a consumer")
            .handler(consumers::remove)
            .done()
            .fails(&[Code::NoConsumer]),
    ];
    let operations = operations.into_iter();
    operations.map(|it| it.query(TIMEOUT)).collect()
}

fn of_their_work() -> Vec<Operation> {
    let read = "/v1/topics/{topic}/consumers/{consumer}/messages";
    let subscribe = "/v1/topics/{topic}/consumers/{consumer}/subscribe";
    let ack = "/v1/topics/{topic}/consumers/{consumer}/ack";
    let seek = "/v1/topics/{topic}/consumers/{consumer}/seek";
    let fetch = "/v1/topics/{topic}/consumers/{consumer}/fetch";
    let acked = || fields().numbers("acked");
    let fetched = fields().list("messages", stored().named("Message"));
    let operations = [
        openapi::get(
            "consume_messages",
            read,
            "Reads messages from the first unacknowledged offset",
        )
        .handler(consumers::messages)
        .query(&["timeout", "limit"])
        .limit(messages::PAGE_MAX, "messages per page")
        .gives(200, page()),
        openapi::get(
            "consume_stream",
            subscribe,
            "Streams messages from the first unacknowledged offset",
        )
        .handler(stream::begin_as)
        .in_generation()
        .query(&["timeout", "key"])
        .resumed()
        .streams(stream_messages()),
        openapi::post("acknowledge", ack, "Acknowledges messages up to an offset")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(consumers::ack)
            .in_generation()
            .query(TIMEOUT)
            .takes::<consumers::AckBody>()
            .example(json!({ "offset": 0 }))
            .gives(200, acked())
            .fails(&[Code::Acknowledged]),
        openapi::post("seek", seek, "Moves a consumer to another offset")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(consumers::seek)
            .in_generation()
            .query(TIMEOUT)
            .takes::<consumers::SeekBody>()
            .example(json!({ "offset": 0 }))
            .gives(200, acked()),
        openapi::post(
            "fetch_messages",
            fetch,
            "Fetches messages of a shared consumer",
        )
        .preconditions(openapi::PreconditionUse::Existing)
        .handler(consumers::fetch)
        .long()
        .query(TIMEOUT)
        .unparsed()
        .takes::<consumers::FetchBody>()
        .gives(200, fetched.numbers("times skipped?")),
    ];
    let operations = operations.into_iter();
    operations
        .map(|it| it.fails(&[Code::NoConsumer]).fails(OFFSETS))
        .collect()
}
