//! Streamed range reads (`RangeStream`), which etcd has since 3.7.
//!
//! ```text
//!  a page, once the client has consumed the previous one ─▶ chunks ─▶ the last chunk: header, count, more
//! ```
//!
//! All chunks are read at the requested revision, or at the revision that is current when the stream starts. Merged,
//! they equal the response of `Range`. At most one page is held in memory, regardless of the size of the range.

use std::collections::VecDeque;

use bytes::Bytes;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::Item;
use caucus_etcd_wire::check;
use caucus_etcd_wire::etcdserverpb::range_request::{SortOrder, SortTarget};
use caucus_etcd_wire::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use caucus_etcd_wire::mvccpb::KeyValue;
use caucus_ring::Revision;
use caucus_router::{Listing, ReadAhead};
use futures::stream::{StreamExt as _, iter, try_unfold};
use tokio::time::Instant;
use tonic::codegen::BoxStream;
use tonic::{Request, Status};

use super::kv::is_linearizable;
use super::moment::ReadPoint;
use super::reply::{key_value, refused};
use super::{EtcdServices, RpcResult, client_timeout, range, tree};
use crate::metrics::EtcdCall;

/// A chunk ends with the key that takes it past this size. Clients in many languages accept at most 4 MiB.
const PIECE_BYTES: usize = check::MAX_REQUEST_BYTES;

pub(super) type Pieces = BoxStream<RangeStreamResponse>;

impl EtcdServices {
    /// Serves `RangeStream`. Metrics record the latency and the status of the first chunk.
    pub(super) async fn stream_range(&self, request: Request<RangeRequest>) -> RpcResult<Pieces> {
        let until = client_timeout(request.metadata()).map(|timeout| Instant::now() + timeout);
        let key = request.get_ref().key.clone();
        let work = self.first_piece(request.into_inner(), until);
        self.measured_key(EtcdCall::RangeStream, key, work).await
    }

    async fn first_piece(
        &self,
        request: RangeRequest,
        until: Option<Instant>,
    ) -> Result<Pieces, Status> {
        streams(&request)?;
        let deadline = self.page_deadline(until);
        if self.accessor.may_follow()
            && let Some(whole) = self.forward(&request, deadline).await?
        {
            return Ok(Box::pin(iter(
                pieces(whole).into_iter().map(Ok::<_, Status>),
            )));
        }
        let spans = [tree::span(&request.key, &request.range_end)];
        let read_mode = (request.revision, request.serializable);
        let (request, deadlines) = (&request, deadline.into());
        if request.range_end.is_empty() || request.count_only {
            let read = |moment| range::read(&self.accessor, request, moment, deadlines);
            let read = self.read_at_moment(&spans, read_mode, deadlines, read);
            let whole = self.range_response(read.await?);
            if is_linearizable(request) {
                self.check_holders(&whole.kvs, until).await?;
            }
            return Ok(Box::pin(iter([Ok(piece(whole))])));
        }
        let begin = |moment| async move {
            let mut reading = RangeStreamReader::new(self.clone(), request, moment, until);
            reading.next().await.map(|first| (first, reading))
        };
        let begun = self.read_at_moment(&spans, read_mode, deadlines, begin);
        let (first, reading) = begun.await?;
        let rest = first.header.is_none().then_some(reading);
        let rest = try_unfold(rest, |reading| async {
            let Some(mut reading) = reading else {
                return Ok::<_, Status>(None);
            };
            let next = reading.next().await?;
            let rest = next.header.is_none().then_some(reading);
            Ok(Some((piece(next), rest)))
        });
        Ok(Box::pin(iter([Ok(piece(first))]).chain(rest)))
    }

    /// Fails if a former primary would confirm the holder of a lock.
    async fn check_holders(&self, kvs: &[KeyValue], until: Option<Instant>) -> Result<(), Status> {
        if kvs.iter().any(|it| it.lease != 0) {
            let checked = self.accessor.check_current(self.page_deadline(until));
            checked.await.map_err(refused)?;
        }
        Ok(())
    }

    /// Returns a page's deadline: its default timeout, capped by the client's deadline.
    fn page_deadline(&self, until: Option<Instant>) -> Instant {
        let page = Instant::now() + self.page_timeout();
        until.map_or(page, |until| until.min(page))
    }
}

/// Validates a stream request. Like etcd, this rejects custom sort orders and revision filters, with the same messages.
fn streams(request: &RangeRequest) -> Result<(), Status> {
    check::range(request)?;
    let by_key = request.sort_target() == SortTarget::Key;
    let in_order = match request.sort_order() {
        SortOrder::None => true,
        SortOrder::Ascend => by_key,
        SortOrder::Descend => false,
    };
    if !in_order {
        let text = "RangeStream does not support custom sort orders";
        return Err(Status::unimplemented(text));
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    match filters.iter().all(|revision| *revision == 0) {
        true => Ok(()),
        false => Err(Status::unimplemented(
            "RangeStream does not support revision filters",
        )),
    }
}

fn piece(response: RangeResponse) -> RangeStreamResponse {
    RangeStreamResponse {
        range_response: Some(response),
    }
}

/// Divides a complete response into chunks.
fn pieces(mut whole: RangeResponse) -> Vec<RangeStreamResponse> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    for kv in std::mem::take(&mut whole.kvs) {
        if bytes >= PIECE_BYTES {
            all.push(piece(RangeResponse {
                kvs: std::mem::take(&mut whole.kvs),
                ..RangeResponse::default()
            }));
            bytes = 0;
        }
        bytes += kv.key.len() + kv.value.len();
        whole.kvs.push(kv);
    }
    all.push(piece(whole));
    all
}

/// The state of a streamed range read.
struct RangeStreamReader {
    etcd: EtcdServices,
    /// The request for the next page. `count` is set only for the first page.
    listing: Listing,
    /// Whether there is a next page.
    has_more: bool,
    /// The items that were read but not yet sent.
    items: VecDeque<Item>,
    /// The number of keys that may still be read.
    wanted: usize,
    sent: u64,
    /// The number of keys in the whole range.
    count: u64,
    /// The revision in the header.
    current: Revision,
    is_linearizable: bool,
    until: Option<Instant>,
}

impl RangeStreamReader {
    fn new(
        etcd: EtcdServices,
        request: &RangeRequest,
        moment: ReadPoint,
        until: Option<Instant>,
    ) -> RangeStreamReader {
        let span = tree::range(request).span.unwrap_or_default();
        let listing = Listing {
            start: span.start,
            end: span.end,
            keys_only: request.keys_only,
            revision: Some(moment.revision()),
            pin: (moment.at == 0).then(|| etcd.accessor.pin(moment.current)),
            prefers_local: moment.prefers_local,
            count: true,
            may_shorten: true,
            read_ahead: Some(ReadAhead::default()),
            ..Listing::default()
        };
        RangeStreamReader {
            etcd,
            listing,
            has_more: true,
            items: VecDeque::new(),
            // Zero or a negative limit means unlimited.
            wanted: match usize::try_from(request.limit) {
                Ok(limit) if limit > 0 => limit,
                Ok(_) | Err(_) => usize::MAX,
            },
            sent: 0,
            count: 0,
            current: moment.current,
            is_linearizable: is_linearizable(request),
            until,
        }
    }

    /// Returns the next chunk. Only the last chunk has a header.
    async fn next(&mut self) -> Result<RangeResponse, Status> {
        while self.items.is_empty() && self.has_more {
            self.read_page().await?;
        }
        let kvs = self.take_piece();
        if self.is_linearizable {
            self.etcd.check_holders(&kvs, self.until).await?;
        }
        self.sent += kvs.len() as u64;
        if self.has_more || !self.items.is_empty() {
            return Ok(RangeResponse {
                kvs,
                ..RangeResponse::default()
            });
        }
        Ok(RangeResponse {
            header: Some(self.etcd.header(self.current)),
            kvs,
            // The count includes the znodes that an ACL has omitted.
            more: self.wanted == 0 && self.count > self.sent,
            count: self.count as i64,
        })
    }

    async fn read_page(&mut self) -> Result<(), Status> {
        self.listing.limit = self.wanted.min(PAGE_KEYS_MAX);
        let deadline = self.etcd.page_deadline(self.until);
        let page = self
            .etcd
            .accessor
            .list(&self.listing, self.current, deadline);
        let page = page.await.map_err(refused)?;
        if std::mem::take(&mut self.listing.count) {
            self.count = page.count;
        }
        self.wanted = self.wanted.saturating_sub(page.items.len());
        self.has_more = page.next.is_some() && self.wanted > 0;
        self.listing.start = page.next.unwrap_or_else(Bytes::new);
        self.items = page.items.into();
        Ok(())
    }

    fn take_piece(&mut self) -> Vec<KeyValue> {
        let mut kvs = Vec::new();
        let mut bytes = 0;
        while bytes < PIECE_BYTES
            && let Some(item) = self.items.pop_front()
        {
            let Some(record) = item.record else { continue };
            bytes += item.key.len() + record.value.len();
            kvs.push(key_value(item.key, record));
        }
        kvs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_chunk_of_a_divided_response_has_the_count() {
        let kv = KeyValue {
            value: vec![0; PIECE_BYTES / 2].into(),
            ..KeyValue::default()
        };
        let shape = |keys: usize| -> Vec<(usize, i64)> {
            let whole = RangeResponse {
                kvs: vec![kv.clone(); keys],
                count: 9,
                ..RangeResponse::default()
            };
            let chunks = pieces(whole).into_iter().filter_map(|it| it.range_response);
            chunks.map(|chunk| (chunk.kvs.len(), chunk.count)).collect()
        };
        assert_eq!(shape(0), [(0, 9)]);
        assert_eq!(shape(2), [(2, 9)]);
        assert_eq!(shape(5), [(2, 0), (2, 0), (1, 9)]);
    }
}
