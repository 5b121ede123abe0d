//! Subscriptions to topics.

use std::sync::Arc;

use caucus_http_types::topics::{Topic, TopicEvent, TopicGap};
use hyper::Method;

use crate::encoded;
use crate::endpoints::{Ask, Endpoints, Error};
use crate::stream::ResumingStream;

/// The events of a topic as JSON lines: each `message` once and in order, and `gone` for a gap.
#[derive(Debug)]
pub struct TopicStream {
    endpoints: Arc<Endpoints>,
    /// The topic's path.
    path: String,
    stream: ResumingStream,
    /// The next offset, if it is known.
    expected: Option<u64>,
}

impl TopicStream {
    /// Starts at `first`, `last` or an offset. This call fixes the position, so an early reconnect misses nothing.
    pub async fn subscribe(
        endpoints: Arc<Endpoints>,
        topic: &str,
        from: &str,
        key: Option<&str>,
    ) -> Result<TopicStream, Error> {
        let found = offsets(&endpoints, &path_of(topic)).await?;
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
        (opened.expected, opened.stream.generation) = (start, start.and(found.generation));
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
        let path = path_of(topic);
        TopicStream {
            stream: ResumingStream::new(endpoints.clone(), format!("{path}/{rest}"), false)
                .with_heartbeat_positions(),
            endpoints,
            path,
            expected: None,
        }
    }

    /// Returns the next event, or a permanent error. A cancelled call loses no event.
    pub async fn next_line(&mut self) -> Result<Vec<u8>, Error> {
        let (head, line) = match self.stream.next_message().await {
            Ok(message) => message,
            Err(error) => return self.skip_gap(error).await,
        };
        // No ID precedes offset 0. The old position then stays, so a reconnect reports the new generation again.
        if let Some(last) = head.offset.or_else(|| head.first?.checked_sub(1)) {
            self.resume_after(last);
            self.stream.generation = head.generation;
        }
        Ok(line)
    }

    /// Builds the `gone` event for releases up to 0.4.0, which refuse to resume at a removed offset.
    async fn skip_gap(&mut self, error: Error) -> Result<Vec<u8>, Error> {
        let Some(from) = self
            .expected
            .filter(|_| error.code() == Some("offset_gone"))
        else {
            return Err(error);
        };
        let first = offsets(&self.endpoints, &self.path).await?.first;
        if first <= from {
            return Err(error);
        }
        self.resume_after(first - 1);
        let gone = TopicEvent::Gone(TopicGap {
            from,
            first,
            generation: None,
            recreated: None,
        });
        Ok(serde_json::to_vec(&gone).expect("the event serializes to JSON"))
    }

    fn resume_after(&mut self, last: u64) {
        self.stream.resume_after(last);
        self.expected = last.checked_add(1);
    }
}

fn path_of(topic: &str) -> String {
    format!("/v1/topics/{}", encoded(topic))
}

async fn offsets(endpoints: &Endpoints, path: &str) -> Result<Topic, Error> {
    let request = Ask::new(Method::GET, path.to_owned()).until_stream_closes();
    endpoints.read(&endpoints.send(&request).await?)
}
