//! Range reads.

use caucus_access::Accessor;
use caucus_api::arrange::{arrange, cuts_first};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::range_read::{Order, Target};
use caucus_api::shard::{Item, RangeRead, Ranged, Record};
use caucus_etcd_wire::etcdserverpb::RangeRequest;
use caucus_ring::Revision;
use caucus_router::{Listing, ReadAhead};
use tokio::time::Instant;
use tonic::Status;

use super::moment::ReadPoint;
use super::reply::refused;
use super::{CallDeadlines, tree};

/// The maximum size of the keys and values in one response message. etcd has no such limit, but its clients accept at
/// most 2 GiB.
pub(super) const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Reads a key or a range, and returns it with the revision for the header.
pub(super) async fn read(
    accessor: &Accessor,
    request: &RangeRequest,
    moment: ReadPoint,
    call_deadlines: CallDeadlines,
) -> Result<(Ranged, Revision), Status> {
    match request.range_end.is_empty() {
        true => one(accessor, request, moment, call_deadlines.next()).await,
        false => Box::pin(many(accessor, request, moment, call_deadlines)).await,
    }
}

async fn one(
    accessor: &Accessor,
    request: &RangeRequest,
    moment: ReadPoint,
    deadline: Instant,
) -> Result<(Ranged, Revision), Status> {
    let key = request.key.clone();
    let head = request.keys_only || request.count_only;
    let read = match moment.prefers_local {
        true => {
            let at = (moment.revision(), request.revision <= 0);
            accessor.get_local(key, head, at, deadline).await
        }
        false => {
            let at = (moment.at > 0).then_some(Revision(moment.at));
            let read = accessor.get_at(key, head, at, moment.current, deadline);
            read.await
        }
    };
    let read = read.map_err(refused)?;
    let revision = match moment.prefers_local {
        true => moment.current,
        false => read.revision,
    };
    Ok((of_record(request, read.record), revision))
}

/// Reads the latest state of one key linearizably, and returns it with the revision for the header.
pub(super) async fn latest(
    accessor: &Accessor,
    request: &RangeRequest,
    deadline: Instant,
) -> Result<(Ranged, Revision), Status> {
    let head = request.keys_only || request.count_only;
    let read = accessor.get_global(request.key.clone(), head, deadline);
    let read = read.await.map_err(refused)?;
    Ok((of_record(request, read.record), read.revision))
}

/// Returns the result of a request for one key.
fn of_record(request: &RangeRequest, record: Option<Record>) -> Ranged {
    let count = u64::from(record.is_some());
    let items = record.map(|record| Item {
        key: request.key.clone(),
        record: Some(record),
    });
    arrange(&tree::range(request), items.into_iter().collect(), count)
}

/// Reads a range across all groups at one revision. That is the header's revision, unless the request names an older
/// one.
async fn many(
    accessor: &Accessor,
    request: &RangeRequest,
    moment: ReadPoint,
    call_deadlines: CallDeadlines,
) -> Result<(Ranged, Revision), Status> {
    let range_read = tree::range(request);
    let in_order = range_read.target() == Target::Key && range_read.order() != Order::Descend;
    let wanted = match usize::try_from(range_read.limit) {
        // Read one extra key to determine `more`.
        Ok(limit) if limit > 0 && (in_order || cuts_first(&range_read)) => limit.saturating_add(1),
        Ok(_) | Err(_) => usize::MAX,
    };
    let span = range_read.span.clone().unwrap_or_default();
    // A read of the whole range needs no separate count.
    let is_whole = wanted == usize::MAX
        && range_read.filter.is_none()
        && !request.count_only
        && !accessor.may_omit_znodes(&span.start, &span.end);
    let by_value = range_read.target() == Target::Value;
    let pin = || accessor.pin(moment.revision());
    let mut listing = Listing {
        start: span.start,
        end: span.end,
        keys_only: request.keys_only && !by_value,
        revision: Some(moment.revision()),
        pin: (request.revision <= 0).then(pin),
        prefers_local: moment.prefers_local,
        filter: range_read.filter,
        count: !is_whole,
        count_only: request.count_only,
        may_shorten: true,
        ..Listing::default()
    };
    let mut items = Vec::new();
    let mut count = None;
    let mut bytes = 0;
    loop {
        listing.limit = (wanted - items.len()).min(PAGE_KEYS_MAX);
        let page = accessor
            .list(&listing, moment.current, call_deadlines.next())
            .await;
        let page = page.map_err(refused)?;
        count.get_or_insert(page.count);
        bytes += page.items.iter().map(size).sum::<usize>();
        if bytes > ANSWER_BYTES_MAX {
            return Err(Status::resource_exhausted(format!(
                "caucus: the response exceeds {ANSWER_BYTES_MAX} bytes; set a limit"
            )));
        }
        items.extend(page.items);
        match page.next {
            Some(next) if items.len() < wanted => listing.start = next,
            Some(_) | None => break,
        }
        listing.count = false;
        listing.pin.get_or_insert_with(pin);
        listing.read_ahead.get_or_insert_with(ReadAhead::default);
    }
    let count = match is_whole {
        true => items.len() as u64,
        false => count.unwrap_or(0),
    };
    let ranged = cut(&range_read, items, count, in_order);
    Ok((ranged, moment.current))
}

/// Applies the sort order and the limit. Keys that are already in order are only truncated.
fn cut(range_read: &RangeRead, mut items: Vec<Item>, count: u64, in_order: bool) -> Ranged {
    if !in_order {
        let mut ranged = arrange(range_read, items, count);
        if range_read.keys_only {
            let records = ranged.items.iter_mut();
            let records = records.filter_map(|item| item.record.as_mut());
            records.for_each(|record| record.value.clear());
        }
        return ranged;
    }
    let limit = usize::try_from(range_read.limit).unwrap_or(usize::MAX);
    let more = limit > 0 && items.len() > limit;
    if more {
        items.truncate(limit);
    }
    Ranged { items, count, more }
}

pub(super) fn size(item: &Item) -> usize {
    let value = item.record.as_ref().map_or(0, |record| record.value.len());
    item.key.len() + value
}
