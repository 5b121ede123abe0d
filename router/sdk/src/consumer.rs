//! Shared consumers of topics, which are work queues.

use std::time::Duration;

use hyper::header::HeaderName;
use serde_json::{Value, json};

use crate::{Ask, Client, Error, encoded};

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
        let body = json!({"member": self.member, "count": count, "visible": visible.as_secs_f64()});
        let request = Ask::post(format!("{}/fetch", self.path), &body).repeatable();
        let endpoints = self.client.endpoints();
        let page = endpoints.send_for_json(&request).await?;
        let delivery = |message: Value| {
            Ok(DeliveredMessage {
                offset: endpoints.field(&message, "offset")?,
                deliveries: endpoints.field(&page, "times")?,
                message,
            })
        };
        let messages: Vec<Value> = endpoints.field(&page, "messages")?;
        messages.into_iter().map(delivery).collect()
    }

    /// Acknowledges a message, so that no member receives it again.
    pub async fn ack(&self, delivery: &DeliveredMessage) -> Result<(), Error> {
        let body = json!({ "offset": delivery.offset });
        let generation = delivery.message["generation"].as_u64().unwrap_or(0);
        let header = HeaderName::from_static("caucus-generation");
        let request = Ask::post(format!("{}/ack", self.path), &body).repeatable();
        let request = request.own_header(header, &generation.to_string());
        self.client.endpoints().send(&request).await.map(drop)
    }
}
