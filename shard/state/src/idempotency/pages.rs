//! Lists a group's idempotency records for a standby (router/protocols/follower-mode.md).

use caucus_api::shard::{RequestCursor, RequestPage};
use caucus_engine::{Direction, Error, Space, keys};

use super::{IdempotencyKeys, RequestChunk, indexed_time, is_indexed};
use crate::ReplicaView;
use crate::record::corrupt;

/// The size at which a page ends.
const PAGE_BYTES: usize = 1 << 20;
/// The charge for a record in addition to its results, which limits a page to about 4,000 records.
const RECORD_BYTES: usize = 256;

/// Returns the records from a cursor on, in the order of their timestamps. `term` is the leader's.
pub fn list_requests(
    view: &ReplicaView,
    cursor: RequestCursor,
    term: u64,
    expired_before: u64,
) -> Result<RequestPage, Error> {
    let (storage, snapshot) = (view.storage, view.engine.snapshot());
    let all = keys::kind_range(storage, keys::state_kind::IDEMPOTENT);
    let position = |key: &[u8]| {
        keys::parse_idempotent(storage, key)
            .ok_or_else(|| corrupt("the key of an idempotency record"))
    };
    let horizon = view.idempotency.horizon.max(indexed_time(expired_before));
    let idempotency = IdempotencyKeys {
        horizon,
        ..view.idempotency
    };
    let mut next = (0, 0, 0);
    if cursor.term == term || is_indexed(cursor.time_ms) {
        next = (cursor.time_ms, cursor.session, cursor.sequence);
    }
    let start = keys::idempotent(storage, next.0, next.1, next.2);
    let mut scan = snapshot.scan(Space::State, &start, &all.end, Direction::Forward)?;
    let (mut requests, mut bytes, mut more) = (Vec::new(), 0, false);
    while let Some((key, value)) = scan.next()? {
        next = position(&key)?;
        more = bytes >= PAGE_BYTES;
        if more {
            break;
        }
        let chunk = RequestChunk::decode(storage, &key, value)?;
        bytes += chunk
            .records
            .iter()
            .map(|it| RECORD_BYTES + it.results.len())
            .sum::<usize>();
        requests.extend(chunk.export(idempotency));
    }
    // A later request may get the last timestamp again, with a lower ID.
    let (time_ms, session, sequence) = if more { next } else { (next.0, 0, 0) };
    let next = Some(RequestCursor {
        term,
        time_ms,
        session,
        sequence,
        ..cursor
    });
    Ok(RequestPage {
        requests,
        next,
        more,
    })
}
