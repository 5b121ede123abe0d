//! Compares a replica's state with the model.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::{Event, Record};
use caucus_engine::Error;
use caucus_engine::keys::state_kind;
use caucus_ring::VnodeSet;
use prost::Message;

use super::super::changes::HistoryQuery;
use super::super::range_scan::{FirstKeys, KeyRange, Totals};
use super::super::versions::{self, Needs, ReadAt};
use super::super::{leases, record};
use super::generators::LEASES;
use super::harness::StateHarness;
use super::history::{GeneratedHistory, KEYS, owned};
use super::model::{ModelChange, reads_wait};
use super::narrow_history::assert_narrow_reads_match;
use crate::feed::Since;

/// Returns an error with both values unless they are equal.
macro_rules! same {
    ($found:expr, $wanted:expr $(, $why:literal)?) => {{
        let (found, wanted) = (&$found, &$wanted);
        if found != wanted {
            let why = String::new() $(+ &format!($why))?;
            return Err(format!("{why}: found {found:?}, expected {wanted:?}"));
        }
    }};
}
pub(super) use same;

/// Checks that the read side, the engine and the model agree.
pub(super) fn check(rig: &StateHarness, history: &GeneratedHistory) -> Result<(), String> {
    let model = &history.model;
    same!(rig.published.view().highest, model.highest);
    same!(rig.published.view().compacted, model.compacted);
    let mut wanted = BTreeMap::new();
    let mut sum = 0_u128;
    let mut occupied = VnodeSet::new();
    for (key, record) in &model.keys {
        let vnode = model.vnode(key);
        let bytes = record.encode_to_vec();
        sum = sum.wrapping_add(record::hash(key, &bytes));
        occupied.insert(vnode);
        wanted.insert((vnode.0, key.to_vec()), bytes);
    }
    for (id, lease) in &model.leases {
        let vnode = model.ring.lease_vnode(*id).0;
        let at = [
            &[state_kind::LEASE],
            &vnode.to_be_bytes()[..],
            &id.to_be_bytes(),
        ]
        .concat();
        sum = sum.wrapping_add(record::hash(&at, &lease.encode_to_vec()));
    }
    rig.check_values()?;
    same!(rig.records(), wanted);
    same!(rig.published.view().applied.hash, sum, "the hash");
    // This also covers records that were cached in an earlier round.
    let view = rig.view();
    for key in *KEYS {
        let read = || {
            let vnode = model.vnode(key);
            let place = (view.storage(), vnode);
            versions::read(&**view.engine(), place, key, ReadAt::Now, Needs::Value)
        };
        let found = rig.published.view().records().get(key, read);
        let found = found.map_err(|error| error.to_string())?;
        let found = found.map(|found| found.record);
        same!(found.as_ref(), model.keys.get(key), "the cached read");
    }
    same!(rig.published.view().scope.owned.vnodes().clone(), owned());
    let published = rig.published.view().occupied.clone();
    same!(occupied.difference(&published), VnodeSet::new(), "occupied");
    for (vnode, held) in rig.logical_state().1 {
        let here = model
            .keys
            .keys()
            .filter(|key| u32::from(model.vnode(key).0) == vnode);
        same!(held.keys, here.count() as u64, "keys of vnode {vnode}");
    }
    let leases: BTreeMap<_, _> = rig.published.leases().all().into_iter().collect();
    same!(leases, model.leases, "leases");
    same!(rig.opened(), model.open, "open leases");
    let records = rig.published.view().idempotency.count;
    same!(records, model.ids.names(), "idempotency records");
    for id in LEASES {
        let view = rig.view();
        let found = leases::attached(&**view.engine(), view.storage(), id, b"", usize::MAX);
        let (found, more) = found.map_err(|error| error.to_string())?;
        let attached = model.keys.iter().filter(|(_, record)| record.lease == id);
        let attached: Vec<Bytes> = attached.map(|(key, _)| key.clone()).collect();
        same!(
            rig.published.leases().keys(id),
            attached.len() as u64,
            "the number of attached keys"
        );
        same!((found, more), (attached, false), "the attached keys");
    }
    check_prepared(rig, history)
}

/// Checks the prepared transactions and the reads that they block.
fn check_prepared(rig: &StateHarness, history: &GeneratedHistory) -> Result<(), String> {
    let model = &history.model;
    let prepared = rig.published.prepared();
    let all: BTreeMap<_, _> = prepared
        .all()
        .into_iter()
        .map(|attempt| (attempt.attempt, (*attempt).clone()))
        .collect();
    same!(all, model.attempts, "attempts");
    for key in *KEYS {
        for at in [None, Some(model.highest), Some(model.highest / 2)] {
            let waits = rig.published.view().locks.stops_key(key, at);
            same!(waits, reads_wait(model, key, at), "{key:?} as of {at:?}");
        }
    }
    Ok(())
}

/// Checks reads at every revision, and watch events.
pub(super) fn check_history(rig: &StateHarness, history: &GeneratedHistory) -> Result<(), String> {
    let model = &history.model;
    let view = rig.view();
    let (reader, storage) = (&**view.engine(), view.storage());
    for revision in 0..=model.highest + 1 {
        let when = ReadAt::Revision(revision);
        let mut wanted = BTreeMap::new();
        for key in model.past.keys() {
            let found = versions::get(reader, storage, model.vnode(key), key, when).unwrap();
            same!(found, model.at(key, revision), "{key:?} at {revision}");
            wanted.extend(found.map(|found| (key.clone(), found)));
        }
        let found = read_range(rig, (b"", b""), when)?;
        same!(found, wanted, "all keys at {revision}");
    }
    let mut changes: Vec<&ModelChange> = model.changes.iter().collect();
    changes.sort_by_key(|change| change.revision);
    let events_through = |through: u64| {
        let events = changes
            .iter()
            .filter(move |change| change.revision <= through);
        events.map(|change| Event {
            revision: change.revision,
            key: change.key.clone(),
            record: encoded(&change.record),
            previous: encoded(&change.previous),
            event_order: 0,
        })
    };
    let (published, since) = rig.published.changes_since(0, &|_| true);
    same!(published.resolved, model.resolved, "the resolved revision");
    if let Since::Changes(found, position) = since {
        let found = found.iter().map(|change| Event {
            revision: change.revision,
            key: change.key.clone(),
            record: change.record.clone().unwrap_or_default(),
            previous: change.previous.clone().unwrap_or_default(),
            event_order: change.event_order,
        });
        same!(
            found.collect::<Vec<_>>(),
            events_through(position).collect::<Vec<_>>()
        );
    }
    if history.overlaps {
        return Ok(());
    }
    let scope = rig.published.view().scope.clone();
    let past = HistoryQuery {
        reader,
        storage,
        routing: scope.routing.as_ref().unwrap(),
        wants: &|_| Some(true),
        between: 0..model.highest,
        bytes_max: usize::MAX,
        looked_max: usize::MAX,
    };
    let (events, through) = past.read().unwrap();
    same!(through, model.highest);
    same!(
        events,
        events_through(u64::MAX).collect::<Vec<_>>(),
        "the change index"
    );
    assert_narrow_reads_match(rig, 1);
    Ok(())
}

/// Reads the records of a range and checks that a count agrees with them.
pub(super) fn read_range(
    rig: &StateHarness,
    (start, end): (&[u8], &[u8]),
    when: ReadAt,
) -> Result<BTreeMap<Bytes, Record>, String> {
    let (view, scope) = (rig.view(), rig.published.view().scope.clone());
    let (reader, storage) = (&**view.engine(), view.storage());
    let range = KeyRange {
        reader,
        storage,
        vnodes: &(*rig.published.view().occupied).clone().into(),
        start,
        end,
        when,
        routing: scope.routing.as_ref(),
    };
    let mut scan = range.scan(3, &FirstKeys::new()).unwrap();
    let (mut found, mut totals) = (BTreeMap::new(), Totals::default());
    while let Some((key, stored)) = scan.next_record().unwrap() {
        assert!(found.last_key_value().is_none_or(|(last, _)| *last < key));
        let record = stored.load(reader, storage, &key);
        let record = record.map_err(|error| error.to_string())?;
        totals.keys += 1;
        let metadata = crate::values::metadata_bytes(&record);
        totals.metadata_bytes += caucus_api::quota::charged_metadata_bytes(&key, metadata);
        totals.bytes += (key.len() + record.value.len()) as u64;
        found.insert(key, record);
    }
    let counted = range.count::<Error>(&scan.into_first_keys(), &mut |_| Ok(()));
    same!(counted, Ok(totals), "the count");
    Ok(found)
}

fn encoded(record: &Option<Record>) -> Bytes {
    let bytes = record.as_ref().map(|record| record.encode_to_vec().into());
    bytes.unwrap_or_default()
}
