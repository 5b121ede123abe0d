//! Subscriptions to topics.

use std::sync::Arc;

use caucus_http_types::topics::Topic;
use hyper::Method;

use crate::encoded;
use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::stream::ResumingStream;

/// The events of a topic as JSON lines: each `message` once and in order, and `gone` for a gap.
#[derive(Debug)]
pub struct TopicStream {
    stream: ResumingStream,
}

impl TopicStream {
    /// Starts at `first`, `last` or an offset. This call fixes the position, so an early reconnect misses nothing.
    pub async fn subscribe(
        endpoints: Arc<Endpoints>,
        topic: &str,
        from: &str,
        key: Option<&str>,
    ) -> Result<TopicStream, Error> {
        let request = ApiRequest::new(Method::GET, path_of(topic)).until_stream_closes();
        let found: Topic = endpoints.read(&endpoints.send(&request).await?)?;
        let start = match from {
            "first" => Some(found.first),
            "last" => Some(found.next),
            // The server refuses any other start.
            offset => offset.parse::<u64>().ok().filter(|it| *it >= found.first),
        };
        let from = start.map_or_else(|| from.to_owned(), |offset| offset.to_string());
        let filter = key.map(|key| format!("&key={}", encoded(key)));
        let rest = format!(
            "subscribe?from={}{}",
            encoded(&from),
            filter.unwrap_or_default()
        );
        let mut opened = TopicStream::new(endpoints, topic, &rest);
        opened.stream.generation = start.and(Some(found.generation));
        Ok(opened)
    }

    /// Starts after the last acknowledged message of a durable consumer.
    pub fn consume(
        endpoints: Arc<Endpoints>,
        topic: &str,
        consumer: &str,
        key: Option<&str>,
    ) -> TopicStream {
        let filter = key.map(|key| format!("?key={}", encoded(key)));
        let rest = format!(
            "consumers/{}/subscribe{}",
            encoded(consumer),
            filter.unwrap_or_default()
        );
        TopicStream::new(endpoints, topic, &rest)
    }

    fn new(endpoints: Arc<Endpoints>, topic: &str, rest: &str) -> TopicStream {
        let path = format!("{}/{rest}", path_of(topic));
        TopicStream {
            stream: ResumingStream::new(endpoints, path, false).with_heartbeat_positions(),
        }
    }

    /// Returns the next event, or a permanent error. A cancelled call loses no event.
    pub async fn next_line(&mut self) -> Result<Vec<u8>, Error> {
        let (head, line) = self.stream.next_message().await?;
        // No ID precedes offset 0. The old position then stays, so a reconnect reports the new generation again.
        if let Some(last) = head.offset.or_else(|| head.first?.checked_sub(1)) {
            self.stream.resume_after(last);
            self.stream.generation = head.generation;
        }
        Ok(line)
    }
}

fn path_of(topic: &str) -> String {
    format!("/v1/topics/{}", encoded(topic))
}
