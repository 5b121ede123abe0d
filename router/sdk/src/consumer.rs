//! Shared consumers of topics, which are work queues.

use std::time::Duration;

use caucus_http_types::topics::{ConsumerAck, ConsumerFetch, FetchedMessages, MessageInfo};
use hyper::header::HeaderName;
use serde_json::Value;

use crate::{ApiRequest, Client, Error, encoded};

/// One member of an existing shared consumer.
#[derive(Debug, Clone)]
pub struct SharedConsumer {
    client: Client,
    path: String,
    member: String,
}

/// A message that a shared consumer has delivered to one member.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DeliveredMessage {
    /// The offset of the message in its topic.
    pub offset: u64,
    /// The number of deliveries of the message, including this one.
    pub deliveries: u32,
    /// The message in the API's JSON form.
    pub message: Value,
    generation: u64,
}

impl SharedConsumer {
    pub(crate) fn new(client: Client, topic: &str, name: &str, member: &str) -> SharedConsumer {
        SharedConsumer {
            client,
            path: format!("/v1/topics/{}/consumers/{}", encoded(topic), encoded(name)),
            member: member.to_owned(),
        }
    }

    /// Fetches up to `count` messages without waiting. A message is delivered again unless it is acknowledged within
    /// `visible`.
    pub async fn fetch(
        &self,
        count: usize,
        visible: Duration,
    ) -> Result<Vec<DeliveredMessage>, Error> {
        let body = ConsumerFetch {
            member: self.member.clone(),
            count: Some(count),
            visible: Some(visible.as_secs_f64()),
            wait: 0.0,
        };
        let request = ApiRequest::post(format!("{}/fetch", self.path), &body).repeatable();
        let endpoints = self.client.endpoints();
        let response = endpoints.send(&request).await?;
        let page: FetchedMessages = endpoints.read(&response)?;
        let verbatim: FetchedMessages<Value> = endpoints.read(&response)?;
        let delivery = |(fields, message): (&MessageInfo, Value)| DeliveredMessage {
            offset: fields.offset,
            deliveries: page.times,
            message,
            generation: fields.generation,
        };
        let messages = page.messages.iter().zip(verbatim.messages);
        Ok(messages.map(delivery).collect())
    }

    /// Acknowledges a message, so that no member receives it again.
    pub async fn ack(&self, delivery: &DeliveredMessage) -> Result<(), Error> {
        let body = ConsumerAck {
            offset: Some(delivery.offset),
            ..ConsumerAck::default()
        };
        let header = HeaderName::from_static("caucus-generation");
        let request = ApiRequest::post(format!("{}/ack", self.path), &body).repeatable();
        let request = request.own_header(header, &delivery.generation.to_string());
        self.client.endpoints().send(&request).await.map(drop)
    }
}
