//! Reads all keys at one revision.
//!
//! For each Range, etcd counts all keys up to the end of the range, whatever the limit. Pages with an open end would
//! thus take quadratic time. Each request therefore covers only the keys with a prefix, which grows while many pages
//! remain under it, and shrinks when it is exhausted.

use bytes::Bytes;
use caucus_api::range::{prefix_end, successor};
use caucus_api::shard::{Item, Record};
use caucus_etcd_wire::etcdserverpb::{RangeRequest, RangeResponse};
use caucus_etcd_wire::mvccpb::KeyValue;
use futures::stream::try_unfold;
use prost::Message;

use super::EtcdConnection;
use super::connection::BULK_TIMEOUT;
use super::head::RANGE;
use super::leases::LEASE_GRANT;
use super::messages::TOO_LARGE;
use crate::{SourceError, SourceStream};

/// The intended size of a response. A page combines responses until it has half of that.
const RESPONSE_BYTES: usize = 4 << 20;
/// The bounds on the keys per request. The maximum limits etcd's memory when large values follow small ones.
const FIRST_LIMIT: i64 = 16;
const LIMIT_MAX: i64 = 1000;
/// The number of remaining responses above which the prefix grows.
const RESPONSES_PER_PREFIX: i64 = 8;
/// etcd's notation for the first key, and for an open end.
pub(super) const UNBOUNDED: &[u8] = &[0];

/// Returns the keys from `start`, in pages.
pub(super) fn read(
    connection: EtcdConnection,
    revision: u64,
    start: Bytes,
    keys_only: bool,
) -> SourceStream<Vec<Item>> {
    let cursor = RangeCursor {
        keys_only,
        ..RangeCursor::new(revision, start)
    };
    let state = (connection, cursor);
    Box::pin(try_unfold(state, |(connection, mut cursor)| async move {
        let page = next_page(&connection, &mut cursor).await;
        page.map(|page| (!page.is_empty()).then_some((page, (connection, cursor))))
    }))
}

async fn next_page(
    connection: &EtcdConnection,
    cursor: &mut RangeCursor,
) -> Result<Vec<Item>, SourceError> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while !cursor.is_done && bytes < RESPONSE_BYTES / 2 {
        let response = connection.call_within(RANGE, cursor.request(), BULK_TIMEOUT);
        let response: RangeResponse = match response.await {
            Err(status) if status.message() == TOO_LARGE && cursor.limit > 1 => {
                cursor.limit = (cursor.limit / 16).max(1);
                continue;
            }
            response => response?,
        };
        bytes += response.encoded_len();
        cursor.advance(&response);
        page.extend(response.kvs.into_iter().map(|pair| Item {
            key: pair.key.clone(),
            record: Some(record(pair)),
        }));
    }
    Ok(page)
}

/// Converts the state of a key.
pub(super) fn record(pair: KeyValue) -> Record {
    Record {
        create_revision: pair.create_revision as u64,
        mod_revision: pair.mod_revision as u64,
        version: pair.version as u64,
        lease: pair.lease as u64,
        lease_grant: if pair.lease == 0 { 0 } else { LEASE_GRANT },
        value: pair.value,
        ..Record::default()
    }
}

/// Chooses the next request from the last response.
struct RangeCursor {
    revision: u64,
    /// The first unread key.
    start: Bytes,
    /// The request ends after the keys with this prefix.
    prefix: Bytes,
    /// The number of bytes by which the prefix shrinks next. It doubles with each empty response.
    step: usize,
    limit: i64,
    keys_only: bool,
    is_done: bool,
}

impl RangeCursor {
    fn new(revision: u64, start: Bytes) -> RangeCursor {
        RangeCursor {
            revision,
            start: start.max(Bytes::from_static(UNBOUNDED)),
            prefix: Bytes::new(),
            step: 1,
            limit: FIRST_LIMIT,
            keys_only: false,
            is_done: false,
        }
    }

    fn request(&self) -> RangeRequest {
        RangeRequest {
            key: self.start.clone(),
            range_end: prefix_end(&self.prefix).unwrap_or(Bytes::from_static(UNBOUNDED)),
            limit: self.limit,
            keys_only: self.keys_only,
            revision: self.revision as i64,
            ..RangeRequest::default()
        }
    }

    fn advance(&mut self, response: &RangeResponse) {
        let pairs = &response.kvs;
        self.step = if pairs.is_empty() { self.step * 2 } else { 1 };
        if let Some(average) = response.encoded_len().checked_div(pairs.len()) {
            let fitting = (RESPONSE_BYTES / average) as i64;
            self.limit = fitting.clamp(1, LIMIT_MAX.min(self.limit * 4));
        }
        if let (true, Some(first), Some(last)) = (response.more, pairs.first(), pairs.last()) {
            self.start = successor(&last.key);
            if response.count > self.limit * RESPONSES_PER_PREFIX {
                let bytes = first.key.iter().zip(last.key.iter());
                let common = bytes.take_while(|(a, b)| a == b).count();
                self.prefix = Bytes::copy_from_slice(&last.key[..common]);
            }
        } else if let Some(end) = prefix_end(&self.prefix) {
            self.start = end;
            self.prefix
                .truncate(self.prefix.len().saturating_sub(self.step));
        } else {
            self.is_done = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads all keys from a model of etcd. Returns the numbers of requests and of counted keys, and the largest response.
    fn read_all(mut keys: Vec<Bytes>, value_bytes: usize) -> (usize, usize, usize) {
        keys.sort();
        let value = Bytes::from(vec![0; value_bytes]);
        let (mut cursor, mut read) = (RangeCursor::new(5, Bytes::new()), Vec::new());
        let (mut requests, mut counted, mut largest) = (0, 0, 0);
        while !cursor.is_done {
            let request = cursor.request();
            let rest = &keys[keys.partition_point(|key| *key < request.key)..];
            let count = rest
                .partition_point(|key| request.range_end == UNBOUNDED || *key < request.range_end);
            let pair = |key: &Bytes| KeyValue {
                key: key.clone(),
                value: value.clone(),
                ..KeyValue::default()
            };
            let response = RangeResponse {
                header: None,
                kvs: rest[..count.min(request.limit as usize)]
                    .iter()
                    .map(pair)
                    .collect(),
                more: count as i64 > request.limit,
                count: count as i64,
            };
            cursor.advance(&response);
            (requests, counted) = (requests + 1, counted + count);
            largest = response.encoded_len().max(largest);
            read.extend(response.kvs.into_iter().map(|pair| pair.key));
        }
        assert!(read == keys, "each key is read once, in order");
        (requests, counted, largest)
    }

    #[test]
    fn pods_are_read_in_bounded_pages_without_quadratic_counting() {
        let key = |n: usize| format!("/registry/pods/ns-{}/pod-{n}", n % 500).into();
        let (requests, counted, largest) = read_all((0..150_000).map(key).collect(), 10_000);
        // Open-ended pages would count 27 million keys in 360 requests.
        assert!(
            counted < 4_000_000 && requests < 800,
            "{counted} in {requests}"
        );
        assert!(largest < RESPONSE_BYTES * 11 / 10, "{largest}");
    }

    #[test]
    fn keys_at_the_ends_of_prefixes_are_read() {
        let key = |n: u32| {
            Bytes::from_iter((0..=n % 7).map(|at| [0, 1, 0xfe, 0xff][(n >> (2 * at)) as usize % 4]))
        };
        let keys: std::collections::BTreeSet<Bytes> = (0..50_000).map(key).collect();
        for value_bytes in [0, 100_000, 5 << 20] {
            read_all(keys.iter().cloned().collect(), value_bytes);
        }
        assert_eq!(read_all(Vec::new(), 0).0, 1);
    }
}
