//! The operations of a transaction.

use bytes::Bytes;
use caucus_api::arrange::{enough, part};
use caucus_api::limits::{NUMBER_TYPE, VALUE_BYTES_MAX};
use caucus_api::shard::change::By;
use caucus_api::shard::range_read::Target;
use caucus_api::shard::{
    Change, Changed, Item, OpResponse, Place, Placed, Problem, Put, RangeRead, Ranged, Record,
    Remove, Removed, Span, Txn,
};
use caucus_api::txn::only;
use caucus_api::{ProblemKind, TxnOp, TxnOpResponse};

use super::tree::{self, NumberedOp};
use super::view::{ExecError, Unread, View};
use super::znode;
use super::{sequence, series};
use crate::versions::Needs;
use crate::{number, record};

/// Returns the problems of a tree's operations, checking each independently against the view.
pub fn problems(txn: &Txn, view: &View<'_>) -> Result<Vec<Problem>, caucus_engine::Error> {
    let mut problems = Vec::new();
    for step in tree::steps(txn) {
        match check(&step, view).map_err(|failure| failure.of(step.number)) {
            Ok(()) => {}
            Err(ExecError::Engine(error)) => return Err(error),
            Err(ExecError::Problem(problem)) => problems.push(problem),
        }
    }
    Ok(problems)
}

/// Selects the problem to report. As in etcd, writes on the path are checked before reads.
pub fn first_problem<'p>(
    txn: &Txn,
    path: &[bool],
    problems: impl IntoIterator<Item = &'p Problem>,
) -> Option<Problem> {
    let mut problems = problems.into_iter().peekable();
    problems.peek()?;
    let chosen = tree::chosen(txn, path);
    let place = |problem: &Problem| {
        let at = chosen
            .iter()
            .position(|step| step.number == problem.operation)?;
        let operation = &chosen[at].operation.operation;
        Some((
            matches!(operation, Some(TxnOp::Range(_) | TxnOp::Remove(_))),
            at,
        ))
    };
    let placed = problems.filter_map(|problem| Some((place(problem)?, *problem)));
    placed
        .min_by_key(|(place, _)| *place)
        .map(|(_, problem)| problem)
}

fn check(step: &NumberedOp<'_>, view: &View<'_>) -> Result<(), ExecError> {
    match &step.operation.operation {
        Some(TxnOp::Range(range)) if range.aside => {}
        Some(TxnOp::Range(range)) if !view.store.charges_unused_values => _ = read(range, view)?,
        Some(TxnOp::Range(range)) => {
            let at = Some(range.revision).filter(|revision| *revision != 0);
            if let Some(span) = &range.span {
                view.collect(span, at, enough(range), Needs::Head)?;
            }
        }
        Some(TxnOp::Remove(remove)) => {
            if let Some(span) = &remove.span {
                view.collect(span, None, None, Needs::Head)?;
            }
        }
        Some(TxnOp::Place(place)) => {
            if let Some(vnode) = view.mine(&place.key) {
                let old = view.get_needed(vnode, &place.key, Needs::Head)?;
                may_put(place, old.as_ref(), view)?;
            }
        }
        Some(TxnOp::Change(change)) => {
            if let Some(vnode) = view.mine(&change.key) {
                let old = view.get(vnode, &change.key)?;
                let lease = old.as_ref().map_or(0, |old| old.lease);
                znode::may_put(&change.key, old.as_ref(), lease, view)?;
                changed_value(change, old.as_ref()).map_err(ExecError::problem)?;
            }
        }
        Some(TxnOp::Sequence(sequence)) => sequence::check(sequence, view)?,
        // These operations involve a single group, which checks them during execution.
        Some(TxnOp::Lease(_) | TxnOp::Znodes(_) | TxnOp::Txn(_)) | None => {}
    }
    Ok(())
}

/// Checks a put and returns the grant revision of the lease that the key will be attached to.
fn may_put(place: &Place, old: Option<&Record>, view: &View<'_>) -> Result<u64, ExecError> {
    if old.is_none() && (place.keep_value || place.keep_lease) {
        return Err(ExecError::problem(ProblemKind::KeyNotFound));
    }
    let lease = match (&place.put, old) {
        (_, Some(old)) if place.keep_lease => old.lease,
        (put, _) => put.as_ref().map_or(0, |put| put.lease),
    };
    znode::may_put(&place.key, old, lease, view)?;
    match (&place.put, old) {
        (_, Some(old)) if place.keep_lease => Ok(old.lease_grant),
        (Some(put), _) => view.may_attach(put),
        (None, _) => Ok(0),
    }
}

/// Executes this group's share of the operations on a path. Returns one response per operation, empty for those of
/// other groups. Writes are buffered in the view.
pub fn respond(
    txn: &Txn,
    path: &[bool],
    view: &mut View<'_>,
) -> Result<Vec<OpResponse>, ExecError> {
    let (first, is_series) = (view.revision, series::is_series(txn));
    if is_series {
        view.begin_series(txn.then.len());
    }
    let steps = tree::chosen(txn, path).into_iter().zip(0..);
    let responses = steps.map(|(step, offset)| {
        if is_series {
            view.revision = first.saturating_add(offset);
        }
        execute(&step, view).map_err(|failure| failure.of(step.number))
    });
    responses.collect()
}

/// Like `respond`, for a decided transaction. Prepare found no problem on this path and the locks keep it so, except
/// that history to be read may have been compacted since. All other operations still execute in that case, and the
/// result is `None` because the responses are unavailable.
pub(crate) fn respond_decided(
    txn: &Txn,
    path: &[bool],
    view: &mut View<'_>,
) -> Result<Option<Vec<OpResponse>>, caucus_engine::Error> {
    let mut responses = Some(Vec::new());
    for step in tree::chosen(txn, path) {
        match execute(&step, view) {
            Ok(response) => {
                if let Some(responses) = &mut responses {
                    responses.push(response);
                }
            }
            Err(ExecError::Engine(error)) => return Err(error),
            Err(ExecError::Problem(_)) => responses = None,
        }
    }
    Ok(responses)
}

pub(super) fn execute(step: &NumberedOp<'_>, view: &mut View<'_>) -> Result<OpResponse, ExecError> {
    let others = |span: &Option<Span>| {
        let key = span.as_ref().filter(|span| !span.range);
        key.is_some_and(|span| view.mine(&span.start).is_none())
    };
    let order = step.operation.event_order;
    let response = match &step.operation.operation {
        Some(TxnOp::Range(range)) if others(&range.span) => None,
        Some(TxnOp::Remove(remove)) if others(&remove.span) => None,
        Some(TxnOp::Range(range)) if range.aside => {
            Some(TxnOpResponse::Ranged(read_aside(range, view)?))
        }
        Some(TxnOp::Range(range)) => Some(TxnOpResponse::Ranged(read(range, view)?)),
        Some(TxnOp::Place(place)) => put(place, order, view)?.map(TxnOpResponse::Placed),
        Some(TxnOp::Remove(remove)) => Some(TxnOpResponse::Removed(delete(remove, order, view)?)),
        Some(TxnOp::Change(change)) => compute(change, view)?.map(TxnOpResponse::Changed),
        Some(TxnOp::Lease(step)) => view.lease(step)?.map(TxnOpResponse::Lease),
        Some(TxnOp::Sequence(sequence)) => {
            sequence::place(sequence, view)?.map(TxnOpResponse::Sequenced)
        }
        Some(TxnOp::Znodes(znodes)) => znode::execute(znodes, view)?.map(TxnOpResponse::Znodes),
        Some(TxnOp::Txn(_)) | None => None,
    };
    Ok(OpResponse { response })
}

/// Whether the operations on a path would change the state.
pub fn would_write(txn: &Txn, path: &[bool], view: &View<'_>) -> Result<bool, ExecError> {
    for step in tree::chosen(txn, path) {
        match &step.operation.operation {
            Some(TxnOp::Range(_)) => {}
            Some(TxnOp::Remove(remove)) => {
                if let Some(span) = &remove.span
                    && !view.collect(span, None, Some(1), Needs::Head)?.is_empty()
                {
                    return Ok(true);
                }
            }
            _ => return Ok(true),
        }
    }
    Ok(false)
}

/// Reads a span. If its values exceed the budget, a limit or a filter selects the keys before their values are charged.
fn read(range: &RangeRead, view: &View<'_>) -> Result<Ranged, ExecError> {
    let room = view.room.get();
    let scanned = scan(range, view);
    let is_too_large =
        matches!(&scanned, Err(ExecError::Problem(it)) if it.kind() == ProblemKind::TooManyBytes);
    let selects = (range.limit > 0 || range.filter.is_some()) && range.target() != Target::Value;
    if !is_too_large || !selects || view.store.charges_unused_values {
        return scanned;
    }
    view.room.set(room);
    let keys = RangeRead {
        keys_only: true,
        ..range.clone()
    };
    let mut ranged = scan(&keys, view)?;
    for item in std::mem::take(&mut ranged.items) {
        let one = RangeRead {
            span: Some(only(&item.key)),
            revision: range.revision,
            ..RangeRead::default()
        };
        ranged.items.extend(scan(&one, view)?.items);
    }
    Ok(ranged)
}

fn scan(range: &RangeRead, view: &View<'_>) -> Result<Ranged, ExecError> {
    let Some(span) = &range.span else {
        return Ok(Ranged::default());
    };
    let at = Some(range.revision).filter(|revision| *revision != 0);
    let sorts_by_value = range.target() == Target::Value;
    let uses_values = !range.count_only && (!range.keys_only || sorts_by_value);
    let collect = || view.collect_heads(span, at, enough(range));
    let (found, mut unread) = view.charging(Needs::value_if(uses_values), collect)?;
    let count = found.len() as u64;
    let items = found.into_iter().map(|(key, record)| Item {
        key,
        record: Some(record),
    });
    let mut items: Vec<Item> = items.collect();
    let add_values = |unread: &mut Unread, items: &mut [Item]| {
        let records = items
            .iter_mut()
            .filter_map(|i| Some((&i.key, i.record.as_mut()?)));
        view.add_values(unread, records)
    };
    // Values are read after the filter and the limit, unless they decide the order. Followers discard the response.
    let is_wanted = view.store.needs_response && !range.count_only;
    if is_wanted && sorts_by_value {
        add_values(&mut unread, &mut items)?;
    }
    let mut ranged = part(range, items, count);
    let lacks_value = |item: &Item| unread.contains_key(&item.key);
    if uses_values && (sorts_by_value || ranged.items.iter().any(lacks_value)) {
        view.is_response_local.set(true);
    }
    if range.keys_only && !sorts_by_value {
        let records = ranged.items.iter_mut().flat_map(|item| &mut item.record);
        // `clear` would retain the buffer, which the budget does not count.
        records.for_each(|record| record.value = Bytes::new());
    } else if is_wanted {
        add_values(&mut unread, &mut ranged.items)?;
    }
    Ok(ranged)
}

/// Executes a [`RangeRead::aside`] read: neither its result nor its failure affects the transaction.
fn read_aside(range: &RangeRead, view: &View<'_>) -> Result<Ranged, ExecError> {
    if !view.store.needs_response {
        return Ok(Ranged::default());
    }
    match view.aside(|| read(range, view)) {
        Err(ExecError::Problem(_)) => Ok(Ranged {
            more: true,
            ..Ranged::default()
        }),
        read => read,
    }
}

fn put(place: &Place, event_order: u32, view: &mut View<'_>) -> Result<Option<Placed>, ExecError> {
    let Some(vnode) = view.mine(&place.key) else {
        return Ok(None);
    };
    let needs = Needs::value_if(place.keep_value || place.previous);
    let old = view.get_needed(vnode, &place.key, needs)?;
    let grant = may_put(place, old.as_ref(), view)?;
    let mut put = place.put.clone().unwrap_or_default();
    put.lease_grant = grant;
    if let Some(old) = &old {
        if place.keep_value {
            put.value = old.value.clone();
            put.content_type = old.content_type.clone();
        }
        if place.keep_lease {
            put.lease = old.lease;
        }
    }
    let new = record::successor(put, old.as_ref(), view.revision, view.store.unix_ms);
    view.write(&place.key, Some(new), event_order);
    Ok(Some(Placed {
        previous: old.filter(|_| place.previous),
    }))
}

fn delete(remove: &Remove, event_order: u32, view: &mut View<'_>) -> Result<Removed, ExecError> {
    let Some(span) = &remove.span else {
        return Ok(Removed::default());
    };
    let mut found = view.collect(span, None, None, Needs::value_if(remove.previous))?;
    if remove.lease != 0 {
        found.retain(|_, record| {
            record.lease == remove.lease && record.lease_grant == remove.lease_grant
        });
    }
    if remove.lease == 0 && found.iter().any(|item| znode::is_torn(item, span)) {
        return Err(ExecError::problem(ProblemKind::Znode));
    }
    let count = found.len() as u64;
    for (key, record) in &found {
        view.write(key, None, event_order);
        // Only an ephemeral znode updates its parent's count. Otherwise the whole tree is being deleted.
        if record.znode.is_some() && remove.lease != 0 {
            znode::leave(key, view)?;
        }
    }
    let items = found.into_iter().map(|(key, record)| Item {
        key,
        record: Some(record),
    });
    Ok(Removed {
        count,
        previous: match remove.previous {
            true => items.collect(),
            false => Vec::new(),
        },
    })
}

fn compute(change: &Change, view: &mut View<'_>) -> Result<Option<Changed>, ExecError> {
    let Some(vnode) = view.mine(&change.key) else {
        return Ok(None);
    };
    let old = view.get(vnode, &change.key)?;
    let lease = old.as_ref().map_or(0, |old| old.lease);
    znode::may_put(&change.key, old.as_ref(), lease, view)?;
    let value = changed_value(change, old.as_ref()).map_err(ExecError::problem)?;
    let content_type = match (&change.by, &old) {
        (Some(By::Append(_)), Some(old)) => old.content_type.clone(),
        (Some(By::Append(_)) | None, _) => String::new(),
        (Some(By::Add(_) | By::Min(_) | By::Max(_)), _) => NUMBER_TYPE.to_owned(),
    };
    let put = Put {
        value,
        content_type,
        lease,
        lease_grant: old.as_ref().map_or(0, |old| old.lease_grant),
        ..Put::default()
    };
    let new = record::successor(put, old.as_ref(), view.revision, view.store.unix_ms);
    view.written.insert(change.key.clone(), Some(new.clone()));
    Ok(Some(Changed {
        record: Some(new),
        previous: old.filter(|_| change.previous),
    }))
}

fn changed_value(change: &Change, old: Option<&Record>) -> Result<Bytes, ProblemKind> {
    let number = || match old {
        Some(old) => number::parse(&old.value).ok_or(ProblemKind::NotAnInteger),
        None => Ok(0),
    };
    // Unlike a sum, a minimum or maximum does not start from 0.
    let extreme = |of: fn(i64, i64) -> i64, new: i64| match old {
        Some(_) => number().map(|old| number::format(of(old, new))),
        None => Ok(number::format(new)),
    };
    match &change.by {
        Some(By::Add(add)) => {
            let sum = number()?.checked_add(*add);
            sum.map(number::format).ok_or(ProblemKind::Overflow)
        }
        Some(By::Min(new)) => extreme(i64::min, *new),
        Some(By::Max(new)) => extreme(i64::max, *new),
        Some(By::Append(tail)) => {
            let old = old.map_or(&b""[..], |old| &old.value);
            match old.len() + tail.len() > VALUE_BYTES_MAX {
                true => Err(ProblemKind::TooLarge),
                false => Ok([old, tail].concat().into()),
            }
        }
        None => Err(ProblemKind::NotAnInteger),
    }
}
