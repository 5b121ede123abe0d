//! The operations of topics.

use caucus_http_types::names::TopicNames;
use caucus_http_types::topics::{
    ConsumerAck, ConsumerFetch, ConsumerMake, ConsumerSeek, TopicEvent, TopicPublish, TopicSet,
};
use serde_json::json;

use super::{consumers, messages, stream};
use crate::call::TIMEOUT;
use crate::openapi::{self, Operation, text};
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
    vec![
        listing::operation::<TopicNames>("list_topics", "/v1/topics", "topic"),
        openapi::get(
            "get_topic",
            TOPIC,
            "Returns a topic's offsets and retention policy",
        )
        .handler(super::show)
        .query(TIMEOUT),
        openapi::put("set_topic", TOPIC, "Sets a topic's retention policy")
            .conditional()
            .handler(super::set)
            .query(TIMEOUT)
            .takes::<TopicSet>(),
        openapi::delete("delete_topic", TOPIC, "Removes a topic with its consumers")
            .idempotency(openapi::IdempotencyUse::AtMostOnce)
            .handler(super::remove)
            .query(TIMEOUT)
            .done(),
    ]
}

/// Describes the `from` parameter, the first offset to read.
fn from(operation: Operation) -> Operation {
    operation.param("from", text(), "`first`, `last` or an offset")
}

fn of_messages() -> Vec<Operation> {
    const MESSAGES: &str = "/v1/topics/{topic}/messages";
    let (one, subscribe) = ("/v1/topics/{topic}/message", "/v1/topics/{topic}/subscribe");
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
        from(read).fails(OFFSETS),
        openapi::post(
            "publish_messages",
            MESSAGES,
            "Publishes a batch of messages atomically",
        )
        .handler(messages::publish_many)
        .query(TIMEOUT)
        .takes::<TopicPublish<'_>>()
        .example(json!({ "messages": [{ "value": "hello" }, { "key": "a", "value": 7 }] }))
        .stores_idempotency_key()
        .creates()
        .fails(&[Code::BadContentType]),
        openapi::post("publish_message", one, "Publishes the body as one message")
            .handler(messages::publish_one)
            .query(&["timeout", "key"])
            .takes_value()
            .stores_idempotency_key()
            .creates(),
        from(subscribe).streams_of::<TopicEvent>().fails(OFFSETS),
    ]
}

const OFFSETS: &[Code] = &[Code::BeyondEnd, Code::OffsetGone];

fn of_consumers() -> Vec<Operation> {
    const CONSUMER: &str = "/v1/topics/{topic}/consumers/{consumer}";
    let operations = [
        openapi::get(
            "list_consumers",
            "/v1/topics/{topic}/consumers",
            "Lists durable consumers",
        )
        .handler(consumers::list),
        openapi::get("get_consumer", CONSUMER, "Returns a consumer's progress")
            .handler(consumers::get)
            .fails(&[Code::NoConsumer]),
        openapi::put("make_consumer", CONSUMER, "Creates a durable consumer")
            .preconditions(openapi::PreconditionUse::Absent)
            .handler(consumers::create)
            .takes::<ConsumerMake>()
            .example(json!({ "from": "first" }))
            .creates()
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
    let operations = [
        openapi::get(
            "consume_messages",
            read,
            "Reads messages from the first unacknowledged offset",
        )
        .handler(consumers::messages)
        .query(&["timeout", "limit"])
        .limit(messages::PAGE_MAX, "messages per page"),
        openapi::get(
            "consume_stream",
            subscribe,
            "Streams messages from the first unacknowledged offset",
        )
        .handler(stream::begin_as)
        .in_generation()
        .query(&["timeout", "key"])
        .resumed()
        .streams_of::<TopicEvent>(),
        openapi::post("acknowledge", ack, "Acknowledges messages up to an offset")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(consumers::ack)
            .in_generation()
            .query(TIMEOUT)
            .takes::<ConsumerAck>()
            .example(json!({ "offset": 0 }))
            .fails(&[Code::Acknowledged]),
        openapi::post("seek", seek, "Moves a consumer to another offset")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(consumers::seek)
            .in_generation()
            .query(TIMEOUT)
            .takes::<ConsumerSeek>()
            .example(json!({ "offset": 0 })),
        openapi::post(
            "fetch_messages",
            fetch,
            "Fetches messages of a shared consumer",
        )
        .preconditions(openapi::PreconditionUse::Existing)
        .handler(consumers::fetch)
        .long()
        .query(TIMEOUT)
        .takes::<ConsumerFetch>(),
    ];
    let operations = operations.into_iter();
    operations
        .map(|it| it.fails(&[Code::NoConsumer]).fails(OFFSETS))
        .collect()
}
