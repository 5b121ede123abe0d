//! A transaction's view of the group, with the results of its compares and reads.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::range_read::{self, Order};
use caucus_api::shard::{Compare, Compared, Filter, Item, RangeRead, Ranged, Record, Span, Txn};
use caucus_api::{ProblemKind, TxnOp};
use caucus_ring::VnodeSet;

use super::ops::ModelState;
use super::{GroupModel, ModelFault};

/// A group's state before a transaction, and the vnodes that the transaction may access.
pub(super) struct ModelView<'m> {
    pub(super) model: &'m GroupModel,
    pub(super) mine: &'m VnodeSet,
    pub(super) revision: u64,
}

type SpanRecords = BTreeMap<Bytes, Record>;

impl ModelView<'_> {
    pub(super) fn is_mine(&self, key: &[u8]) -> bool {
        self.mine.contains(self.model.vnode(key))
    }

    /// Whether a key is in this group's share of a span.
    fn covers(&self, span: &Span, key: &Bytes) -> bool {
        if !span.range {
            return *key == span.start && self.is_mine(key);
        }
        let named = VnodeSet::from_packed(&span.vnodes).unwrap_or_default();
        let inside = *key >= span.start && (span.end.is_empty() || *key < span.end);
        inside && self.is_mine(key) && named.contains(self.model.vnode(key))
    }

    /// Returns the records of a span, either in `world` or at an earlier revision.
    pub(super) fn find(
        &self,
        span: &Span,
        at: i64,
        world: &ModelState,
    ) -> Result<SpanRecords, ProblemKind> {
        let model = self.model;
        let compacted = match model.has(ModelFault::NeverCompacted) {
            true => 0,
            false => model.compacted,
        };
        let oldest = i64::try_from(compacted).unwrap_or(i64::MAX);
        if at != 0 && compacted > 0 && at < oldest {
            return Err(ProblemKind::Compacted);
        }
        if at > 0 && at.unsigned_abs() >= self.revision {
            return Err(ProblemKind::FutureRevision);
        }
        if at <= 0 || model.has(ModelFault::NoPast) {
            let all = world.keys.iter().filter(|(key, _)| self.covers(span, key));
            return Ok(all
                .map(|(key, record)| (key.clone(), record.clone()))
                .collect());
        }
        let all = model.past.keys().filter(|key| self.covers(span, key));
        let was = all.filter_map(|key| Some((key.clone(), model.at(key, at.unsigned_abs())?)));
        Ok(was.collect())
    }

    /// Evaluates a compare in this group.
    fn look(&self, compare: &Compare, world: &ModelState) -> Result<Compared, ProblemKind> {
        let Some(span) = &compare.span else {
            return Ok(Compared::default());
        };
        let found = self.find(span, 0, world)?;
        Ok(Compared {
            keys: found.len() as u64,
            failed: found.values().any(|record| !fits(compare, record)),
        })
    }

    /// Evaluates all compares of a tree in this group.
    pub(super) fn look_all(
        &self,
        tree: &Txn,
        world: &ModelState,
    ) -> Result<Vec<Compared>, ProblemKind> {
        let own = tree
            .compares
            .iter()
            .map(|compare| self.look(compare, world));
        let mut all = own.collect::<Result<Vec<_>, _>>()?;
        for operation in tree.then.iter().chain(&tree.otherwise) {
            if let Some(TxnOp::Txn(inner)) = &operation.operation {
                all.extend(self.look_all(inner, world)?);
            }
        }
        Ok(all)
    }

    /// Whether a compare holds in a single-group transaction.
    pub(super) fn holds(&self, compare: &Compare, world: &ModelState) -> Result<bool, ProblemKind> {
        Ok(holds(compare, &self.look(compare, world)?))
    }

    /// Returns the response to a range read in a single-group transaction.
    pub(super) fn read(
        &self,
        range: &RangeRead,
        world: &ModelState,
    ) -> Result<Ranged, ProblemKind> {
        let Some(span) = &range.span else {
            return Ok(Ranged::default());
        };
        let found = self.find(span, range.revision, world)?;
        let mut count = found.len() as u64;
        let first = first_only(range);
        if range.uncounted && !range.count_only && first {
            count = count.min(range.limit.saturating_add(1));
        }
        if range.count_only {
            return Ok(Ranged {
                count,
                ..Ranged::default()
            });
        }
        let mut items: Vec<Item> = found.into_iter().map(item).collect();
        items.retain(|item| passes(range.filter.as_ref(), item));
        let limit = usize::try_from(range.limit).unwrap_or(usize::MAX);
        if first {
            items.truncate(limit.saturating_add(1));
        }
        order(range, &mut items);
        let more = limit > 0 && items.len() > limit;
        if more {
            items.truncate(limit);
        }
        if range.keys_only {
            for item in &mut items {
                let record = item.record.take();
                item.record = record.map(|record| Record {
                    value: Bytes::new(),
                    ..record
                });
            }
        }
        Ok(Ranged { items, count, more })
    }

    /// Returns this group's share of a cross-group range read: every item that may be in the merged response.
    pub(super) fn share(
        &self,
        range: &RangeRead,
        world: &ModelState,
    ) -> Result<Ranged, ProblemKind> {
        let mut share = self.share_with_values(range, world)?;
        // The merge needs values only to sort by them.
        if range.keys_only && range.target() != caucus_api::shard::range_read::Target::Value {
            let records = share.items.iter_mut().flat_map(|item| &mut item.record);
            records.for_each(|record| record.value.clear());
        }
        Ok(share)
    }

    fn share_with_values(
        &self,
        range: &RangeRead,
        world: &ModelState,
    ) -> Result<Ranged, ProblemKind> {
        if range.count_only || !first_only(range) {
            let whole = RangeRead {
                keys_only: false,
                ..range.clone()
            };
            return self.read(&whole, world);
        }
        let Some(span) = &range.span else {
            return Ok(Ranged::default());
        };
        let found = self.find(span, range.revision, world)?;
        let mut count = found.len() as u64;
        if range.uncounted {
            count = count.min(range.limit.saturating_add(1));
        }
        let limit = usize::try_from(range.limit).unwrap_or(usize::MAX);
        let items = found.into_iter().map(item);
        Ok(Ranged {
            items: items.take(limit.saturating_add(1)).collect(),
            count,
            more: false,
        })
    }
}

/// Whether a compare holds, given the merged results of all groups.
pub(super) fn holds(compare: &Compare, found: &Compared) -> bool {
    match &compare.target {
        None => false,
        Some(Target::Count(count)) => related(compare.relation(), found.keys.cmp(count)),
        Some(Target::Value(_) | Target::Json(_) | Target::Number(_)) if found.keys == 0 => false,
        // A missing key compares as a record whose fields are all 0.
        Some(_) if found.keys == 0 => fits(compare, &Record::default()),
        Some(_) => !found.failed,
    }
}

fn item((key, record): (Bytes, Record)) -> Item {
    Item {
        key,
        record: Some(record),
    }
}

/// Whether only the first keys of the range matter, regardless of the sort target.
fn first_only(range: &RangeRead) -> bool {
    range.order() == Order::Unsorted && range.filter.is_none() && range.limit > 0
}

fn passes(filter: Option<&Filter>, item: &Item) -> bool {
    let (Some(filter), Some(record)) = (filter, &item.record) else {
        return true;
    };
    let low = record.mod_revision < filter.mod_min || record.create_revision < filter.create_min;
    let above = |value: u64, most: u64| most != 0 && value > most;
    let high = above(record.mod_revision, filter.mod_max)
        || above(record.create_revision, filter.create_max);
    !low && !high
}

/// Sorts items. Ties stay in key order.
fn order(range: &RangeRead, items: &mut [Item]) {
    let by = |item: &Item| {
        let record = item.record.clone().unwrap_or_default();
        match range.target() {
            range_read::Target::Key => (0, item.key.clone()),
            range_read::Target::Version => (record.version, Bytes::new()),
            range_read::Target::Create => (record.create_revision, Bytes::new()),
            range_read::Target::Mod => (record.mod_revision, Bytes::new()),
            range_read::Target::Value => (0, record.value),
        }
    };
    match range.order() {
        Order::Descend => items.sort_by_key(|item| std::cmp::Reverse(by(item))),
        Order::Unsorted | Order::Ascend => items.sort_by_key(by),
    }
}

fn fits(compare: &Compare, record: &Record) -> bool {
    let of = |mine: u64, theirs: &i64| i128::from(mine).cmp(&i128::from(*theirs));
    let ordering = match &compare.target {
        Some(Target::Version(version)) => of(record.version, version),
        Some(Target::CreateRevision(revision)) => of(record.create_revision, revision),
        Some(Target::ModRevision(revision)) => of(record.mod_revision, revision),
        Some(Target::Lease(lease)) => of(record.lease, lease),
        Some(Target::SignedLease(lease)) => (record.lease as i64).cmp(lease),
        Some(Target::Value(value)) => record.value.cmp(value),
        Some(Target::Json(json)) => crate::txn::json_text::compare(&record.value, json),
        Some(Target::Number(number)) => match number_of(&record.value) {
            Some(mine) => mine.cmp(number),
            None => return false,
        },
        Some(Target::Count(_)) => return true,
        None => return false,
    };
    related(compare.relation(), ordering)
}

fn related(relation: Relation, ordering: Ordering) -> bool {
    matches!(
        (relation, ordering),
        (Relation::Equal, Ordering::Equal)
            | (Relation::Greater, Ordering::Greater)
            | (Relation::Less, Ordering::Less)
            | (Relation::NotEqual, Ordering::Greater | Ordering::Less)
    )
}

/// Parses a value as an integer in canonical form.
pub(super) fn number_of(value: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(value).ok()?;
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}
