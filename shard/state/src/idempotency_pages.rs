//! Lists a group's idempotency records for a standby (protocols.md §21).

use caucus_api::shard::{MovedRequest, RequestCursor, RequestPage};
use caucus_engine::{Direction, Error, Space, keys};
use prost::Message;

use crate::ReplicaView;
use crate::record::{IdempotentRecord, corrupt};

/// The maximum number of records in a page. The results in a record take at most 1 KiB.
const PAGE_RECORDS_MAX: usize = 1000;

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
    let mut next = (expired_before, 0, 0);
    if cursor.term == term {
        next = next.max((cursor.time_ms, cursor.session, cursor.sequence));
    } else if (1..view.names.count).contains(&(cursor.newest as usize)) {
        let mut scan = snapshot.scan(Space::State, &all.start, &all.end, Direction::Reverse)?;
        for _ in 1..cursor.newest {
            scan.next()?;
        }
        if let Some((key, _)) = scan.next()? {
            next = next.max(position(&key)?);
        }
    }
    let start = keys::idempotent(storage, next.0, next.1, next.2);
    let mut scan = snapshot.scan(Space::State, &start, &all.end, Direction::Forward)?;
    let (mut requests, mut more) = (Vec::new(), false);
    while let Some((key, value)) = scan.next()? {
        next = position(&key)?;
        more = requests.len() == PAGE_RECORDS_MAX;
        if more {
            break;
        }
        let record =
            IdempotentRecord::decode(value).map_err(|_| corrupt("an idempotency record"))?;
        requests.push(MovedRequest {
            session: next.1,
            sequence: next.2,
            vnode: record.vnode,
            outcome: Some(record.outcome),
            fingerprint: record.fingerprint,
            results: record.results,
        });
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
